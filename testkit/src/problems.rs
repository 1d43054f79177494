//! Reads the problems of a node from every place that shows them.

use std::path::PathBuf;

use dockless_rest::node::{Problem, Readiness, Status};

use crate::command::on;
use crate::wait::eventually;
use crate::{Client, admin};

/// The places in which a node shows its problems.
pub struct ProblemViews {
    /// The data directory.
    pub data: PathBuf,
    /// A client without a login.
    pub client: Client,
}

impl ProblemViews {
    /// Waits until all of them show a problem with this code and impact, and `part` in its message.
    ///
    /// # Panics
    /// If readiness does not follow from the impact.
    pub async fn show(&self, code: &str, impact: &str, part: &str) {
        let problem = eventually(async || {
            let Status { problems, .. } = admin::get(&self.data, "status");
            let found = problems.iter().find(|one| one.code == code && one.message.contains(part));
            found.cloned().ok_or_else(|| format!("no problem `{code}` with `{part}` in {problems:#?}"))
        })
        .await;
        assert_eq!(problem.impact, impact, "{problem:?}");
        assert!(
            problem.since_ms > 0 && !problem.effect.is_empty() && !problem.remedy.is_empty(),
            "{problem:?}"
        );
        self.agree_on(code, true).await;
        let printed = on(&self.data, &["status"]).stdout;
        assert!(printed.contains(&problem.effect) && printed.contains(&problem.remedy), "{printed}");
        let (list, home) = (self.page("/problems").await, self.page("/").await);
        let is_open = self.client.get("/v2/").send().await.status == 200;
        let shown = [list.contains(&problem.effect), list.contains(part), home.contains("The registry has ")];
        assert_eq!(shown, [is_open; 3], "with logins, only administrators see problems: {list}");

        let (takes_changes, serves_pulls) = (impact == "warning", impact != "pulls");
        for (target, is_ready) in [("/readyz", takes_changes), ("/readyz?for=pulls", serves_pulls)] {
            self.client.get(target).send().await.expect(if is_ready { 200 } else { 503 });
        }
        on(&self.data, &["healthcheck", "--ready"]).expect(i32::from(!takes_changes));
    }

    /// Waits until none of them shows a problem with this code, and the node is ready.
    pub async fn clear(&self, code: &str) {
        self.agree_on(code, false).await;
        eventually(async || {
            let (page, ready) = (self.page("/problems").await, self.client.get("/readyz").send().await);
            let has_own = ["This node</h2>", "(this node)</h2>"].iter().any(|title| page.contains(title));
            let is_clear = ready.status == 200 && !has_own;
            if is_clear { Ok(()) } else { Err(format!("{ready:?}")) }
        })
        .await;
    }

    async fn page(&self, path: &str) -> String {
        let response = self.client.get(path).header("accept", "text/html").send().await;
        String::from_utf8_lossy(&response.body).into_owned()
    }

    async fn agree_on(&self, code: &str, is_shown: bool) {
        let has = |problems: Vec<Problem>| problems.iter().any(|problem| problem.code == code);
        let series = format!("dockless_problems{{code=\"{code}\",");
        eventually(async || {
            // First, so that it does not depend on the other requests.
            let metrics = self.client.get("/metrics").send().await.expect(200).body;
            let is_counted = |line: &str| line.starts_with(&series) && !line.ends_with(" 0");
            let ready: Readiness = serde_json::from_value(self.client.get("/readyz").send().await.json())
                .expect("the node sends its problems");
            let mut health = on(&self.data, &["healthcheck", "--json"]).expect(0).json();
            let listed =
                serde_json::from_value(health["problems"].take()).map_err(|error| error.to_string())?;
            let shown = [
                ("the metric", String::from_utf8_lossy(&metrics).lines().any(is_counted)),
                ("/readyz", has([ready.reasons, ready.warnings].concat())),
                ("healthcheck", has(listed)),
                ("status", has(admin::get::<Status>(&self.data, "status").problems)),
            ];
            if shown.iter().all(|(_, shows)| *shows == is_shown) {
                Ok(())
            } else {
                Err(format!("`{code}`: {shown:?}"))
            }
        })
        .await;
    }
}
