//! The users and settings of a machine's registry.

use super::Machine;

impl Machine {
    /// Adds a user, and returns the password.
    #[track_caller]
    pub fn add_user(&self, name: &str) -> String {
        self.ok(&format!("user add {name}"))["password"].as_str().expect("a password is printed").to_owned()
    }

    /// Makes these the settings of the registry.
    #[track_caller]
    pub fn apply_settings(&self, text: &str) {
        self.run(&["settings", "apply", &self.write("settings.toml", text)]).expect(0);
    }

    /// Whether the node accepts a login. It must decide.
    pub async fn admits(&self, user: &str, password: &str) -> bool {
        let response = self.client().with_basic(user, password).get("/v2/").send().await;
        assert!([200, 401].contains(&response.status), "{response:?}\n{}", self.process().stderr());
        response.status == 200
    }
}
