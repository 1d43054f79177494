//! What a run leaves: JSON for machines, Markdown for people, a chart for the eye.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::table::{Group, Row, Table, number};
use super::{Plan, chart};

/// The rows of the first page and of the chart.
const HEADLINES: [&str; 9] = [
    "manifest GET at concurrency 64",
    "GET 1 GiB blob",
    "push 1 GiB blob, durable",
    "push 4 KiB blob, durable, 64 clients",
    "engine: image of 272 MB, time to image",
    "pieces: 256 MiB layer to 32 hosts at 25 Mbit/s, the slowest",
    "mirror: 64 MiB blob, 50 first pulls at once",
    "cluster: set a tag, three nodes, p99",
    "objects: 4 KiB GET, 64 clients",
];

/// Writes `README.md`, `results.md`, `results.json` and `chart.svg` into the output folder.
pub(crate) fn write(plan: &Plan, table: &Table) -> Result<(), String> {
    let save = |name: &str, text: String| {
        let path = plan.output.join(name);
        std::fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))
    };
    std::fs::create_dir_all(&plan.output).map_err(|error| error.to_string())?;
    save("results.json", format!("{:#}\n", to_json(table)))?;
    save("results.md", details(table))?;
    let headlines: Vec<&Row> = table.rows().filter(|row| HEADLINES.contains(&row.name.as_str())).collect();
    save("README.md", summary(table, &headlines))?;
    save("chart.svg", chart::svg(&headlines))
}

fn to_json(table: &Table) -> Value {
    let rows: Vec<Value> = table
        .rows()
        .map(|row| {
            json!({"name": row.name, "unit": row.unit, "figures": row.figures, "met": row.met(), "bar": row.bar.as_ref().map(|bar| &bar.text)})
        })
        .collect();
    json!({"about": table.about, "rows": rows})
}

/// The first page: the headline rows, each beside the best other program.
fn summary(table: &Table, rows: &[&Row]) -> String {
    let mut text = String::from(
        "# Benchmarks\nAll figures are from one run, in which the programs take turns on one machine. Less is better, \
         unless the unit is per second.\n\n| operation | unit | dockless | best other | program |\n\
         | --- | --- | ---: | ---: | --- |\n",
    );
    for row in rows {
        let (other, figure) = best_other(row).map_or(("", None), |(other, figure)| (other, Some(figure)));
        let (ours, figure) = (number(row.median("dockless")), number(figure));
        let _infallible = writeln!(text, "| {} | {} | {ours} | {figure} | {other} |", row.name, row.unit);
    }
    text.push_str("\n![These rows as bars, with all programs](chart.svg)\n\n");
    for (key, value) in &table.about {
        let _infallible = writeln!(text, "- {key}: {value}");
    }
    text.push_str(
        "\n[All results](results.md), [how they are measured](methods.md), [missed targets](missed.md), and \
         [what 100,000 clients need](fleet.md).\n",
    );
    text
}

fn best_other(row: &Row) -> Option<(&'static str, f64)> {
    let others = row.figures.keys().filter(|server| !server.starts_with("dockless") && **server != "floor");
    let others = others.filter_map(|server| Some((*server, row.median(server)?)));
    let sign = if row.unit.ends_with("/s") { -1.0 } else { 1.0 };
    others.min_by(|(_, one), (_, other)| (sign * one).total_cmp(&(sign * other)))
}

fn details(table: &Table) -> String {
    let mut text = String::from(
        "# All results\nThe medians of the [run](README.md). [Methods](methods.md) explains the rows and columns.\n",
    );
    for Group { title, rows, problem } in &table.groups {
        let _infallible = writeln!(text, "\n## {title}");
        if !rows.is_empty() {
            text.push_str(&markdown(rows));
        }
        if problem.is_some() {
            text.push_str("\nThis group failed before all of its rows were measured.\n");
        }
    }
    text
}

fn markdown(rows: &[Row]) -> String {
    let mut servers: Vec<&str> = rows.iter().flat_map(|row| row.figures.keys().copied()).collect();
    servers.sort_unstable();
    servers.dedup();
    servers.sort_by_key(|server| *server != "dockless");
    let mut text = String::from("| operation | unit |");
    for server in &servers {
        let _infallible = write!(text, " {server} |");
    }
    text.push_str(" target | met |\n| --- | --- |");
    text.push_str(&" ---: |".repeat(servers.len()));
    text.push_str(" --- | --- |\n");
    for row in rows {
        let _infallible = write!(text, "| {} | {} |", row.name, row.unit);
        for server in &servers {
            let _infallible = write!(text, " {} |", number(row.median(server)));
        }
        let bar = row.bar.as_ref().map_or("", |bar| &bar.text);
        let met = row.met().map_or("", |met| if met { "yes" } else { "**no**" });
        let _infallible = writeln!(text, " {bar} | {met} |");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_other_has_the_highest_rate_or_the_lowest_cost() {
        let best = |unit| {
            let mut row = Row::new("row", unit, None);
            for (server, figure) in [("dockless alone", 9.0), ("floor", 1.0), ("low", 2.0), ("high", 3.0)] {
                row.add(server, figure);
            }
            best_other(&row)
        };
        assert_eq!((best("MB/s"), best("server CPU s/GiB")), (Some(("high", 3.0)), Some(("low", 2.0))));
    }
}
