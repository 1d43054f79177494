//! `dockless engines`: the container engines whose images the node answers.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_rest::node::{self, Engine};
use dockless_rest::operations as op;

use crate::NodeArgs;
use crate::admin_client::Received;
use crate::terminal::output::{self, Table};

/// `dockless engines`.
#[derive(Args)]
#[command(after_help = "An engine is served with: dockless serve --engine unix:///var/run/docker.sock\n\
                  The node's own images are served even if an engine does not answer.")]
pub(crate) struct Engines {
    #[command(flatten)]
    node: NodeArgs,
}

impl Engines {
    /// Prints the list.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let answer: Received<node::Engines> = client.ask(op::ListEngines::at()).await?;
        if self.node.json {
            return output::json(&answer);
        }
        let engines = &answer.engines;
        if engines.is_empty() {
            output::note(
                "no engines; serve the images of one with `dockless serve --engine unix:///var/run/docker.sock`",
            );
            return Ok(());
        }
        output::text(&shown(engines))
    }
}

/// The text: a line for each engine, followed by notes about some of them.
fn shown(engines: &[Engine]) -> String {
    let mut table = Table::new(&["ENGINE", "STATE", ">IMAGES", "WHAT"]);
    let mut notes = String::new();
    for engine in engines {
        let name = engine.label.strip_prefix("engine ").unwrap_or(&engine.label);
        let state = match (engine.answers, engine.backs_off) {
            (true, _) => "answers",
            (_, true) => "rests",
            _ => "down",
        };
        let images = engine.images.map_or_else(|| "-".to_owned(), |images| images.to_string());
        // If an engine does not answer, its description is only its name, which the table already contains.
        let what = if engine.description == engine.label { "-" } else { &engine.description };
        table.row(vec![name.to_owned(), state.to_owned(), images, what.to_owned()]);
        let earlier = engine.last_problem.as_ref().filter(|_| engine.last_problem != engine.problem);
        for (before, text) in
            [("", engine.problem.as_ref()), ("", engine.note.as_ref()), ("the latest failure: ", earlier)]
        {
            let Some(text) = text else { continue };
            let named = if text.contains(name) { String::new() } else { format!("{name}: ") };
            notes.push_str(&(output::visible(&format!("{named}{before}{text}")) + "\n"));
        }
    }
    if notes.is_empty() { table.render() } else { format!("{}\n{notes}", table.render()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_engine_has_a_line_and_problems_are_listed_below() {
        let engines = [
            json!({ "label": "engine unix:///a", "description": "docker 20, overlay2", "answers": true, "images": 2,
                    "problem": null, "note": null, "failures": 0, "rests": false, "last_problem": null }),
            json!({ "label": "engine unix:///long/b", "description": "docker 26, btrfs", "answers": true, "images": 0,
                    "problem": null, "note": "layers are exported", "failures": 0, "rests": false, "last_problem": "broke off" }),
            json!({ "label": "engine unix:///c", "description": "engine unix:///c", "answers": false, "images": null,
                    "problem": "it hangs", "note": null, "failures": 0, "rests": true, "last_problem": "it hangs" }),
        ];
        let expected = "ENGINE         STATE    IMAGES  WHAT\n\
                        unix:///a      answers       2  docker 20, overlay2\n\
                        unix:///long/b answers       0  docker 26, btrfs\n";
        let shown = shown(&engines.map(|engine| serde_json::from_value(engine).unwrap()));
        let lines: Vec<Vec<&str>> = shown.lines().map(|line| line.split_whitespace().collect()).collect();
        let table: Vec<Vec<&str>> = expected.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[..3], table);
        assert_eq!(lines[3], ["unix:///c", "rests", "-", "-"]);
        let notes = "\nunix:///long/b: layers are exported\nunix:///long/b: the latest failure: broke off\n\
                     unix:///c: it hangs\n";
        assert!(shown.ends_with(notes), "{shown}");
    }
}
