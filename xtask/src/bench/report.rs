//! What a run leaves: JSON for machines, Markdown for people, a chart for the eye.

use std::fmt::Write as _;
use std::path::Path;

use super::chart;
use super::results::{Figures, Group, Results};
use super::table::number;

pub(crate) const RESULTS: &str = "results.json";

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

/// Writes `results.json` into the folder, and the pages that follow from it.
pub(crate) fn write(folder: &Path, results: &Results) -> Result<(), String> {
    std::fs::create_dir_all(folder).map_err(|error| error.to_string())?;
    let json = serde_json::to_string_pretty(results).map_err(|error| error.to_string())?;
    pages(results).into_iter().chain([(RESULTS, json + "\n")]).try_for_each(|(name, text)| {
        let path = folder.join(name);
        std::fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))
    })
}

fn pages(results: &Results) -> [(&'static str, String); 3] {
    let rows = results.groups.iter().flat_map(|group| &group.rows);
    let headlines: Vec<_> = rows.filter(|row| HEADLINES.contains(&row.name.as_str())).collect();
    [
        ("results.md", details(results)),
        ("README.md", summary(&headlines)),
        ("chart.svg", chart::svg(&headlines)),
    ]
}

/// The first page: the headline rows, each beside the best other program.
fn summary(rows: &[&Figures]) -> String {
    let mut text = String::from(
        "# Benchmarks\nThe figures of a row are from one run, in which the programs take turns on one machine. Less is \
         better, unless the unit is per second.\n\n| operation | unit | dockless | best other | program |\n\
         | --- | --- | ---: | ---: | --- |\n",
    );
    for row in rows {
        let other = best_other(row).unwrap_or_default();
        let (ours, figure) = (cell(row, "dockless"), cell(row, other));
        let _infallible = writeln!(text, "| {} | {} | {ours} | {figure} | {other} |", row.name, row.unit);
    }
    text.push_str(
        "\n![These rows as bars, with all programs](chart.svg)\n\n[All results](results.md) with their commits and \
         machines, [how they are measured](methods.md), [missed targets](missed.md), \
         [agents beside Spegel](agents.md), [long lists](lists.md), and \
         [what 100,000 clients need](fleet.md).\n",
    );
    text
}

fn best_other(row: &Figures) -> Option<&str> {
    let others = row.figures.keys().filter(|server| !server.starts_with("dockless") && *server != "floor");
    let others = others.filter_map(|server| Some((server.as_str(), row.median(server)?)));
    let sign = if row.unit.ends_with("/s") { -1.0 } else { 1.0 };
    others.min_by(|(_, one), (_, other)| (sign * one).total_cmp(&(sign * other))).map(|(server, _)| server)
}

fn details(results: &Results) -> String {
    let mut text = String::from(
        "# All results\nEach figure is the median of its rounds, followed by the lowest and the highest if they differ. \
         A target is that of the column `dockless`. [Methods](methods.md) explains the rows and columns.\n",
    );
    for Group { title, about, rows } in &results.groups {
        let about: Vec<_> = about.iter().map(|(key, value)| format!("{key}: {value}")).collect();
        let _infallible = write!(text, "\n## {title}\n{}\n<sub>{}</sub>\n", markdown(rows), about.join("; "));
    }
    text
}

/// The median with its spread.
fn cell(row: &Figures, server: &str) -> String {
    let rounds = || row.figures.get(server).into_iter().flatten().copied();
    let [median, lowest, highest] =
        [row.median(server), rounds().reduce(f64::min), rounds().reduce(f64::max)].map(number);
    if lowest == highest { median } else { format!("{median} ({lowest}–{highest})") }
}

fn markdown(rows: &[Figures]) -> String {
    let mut servers: Vec<&String> = rows.iter().flat_map(|row| row.figures.keys()).collect();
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
            let _infallible = write!(text, " {} |", cell(row, server));
        }
        let met = row.met.map_or("", |met| if met { "yes" } else { "**no**" });
        let _infallible = writeln!(text, " {} | {met} |", row.target.as_deref().unwrap_or_default());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(unit: &str, figures: &[(&str, &[f64])]) -> Figures {
        let figures =
            figures.iter().map(|(server, rounds)| ((*server).to_owned(), rounds.to_vec())).collect();
        Figures { name: "row".to_owned(), unit: unit.to_owned(), figures, target: None, met: None }
    }

    #[test]
    fn the_best_other_has_the_highest_rate_or_the_lowest_cost() {
        let figures: [(_, &[f64]); 4] =
            [("dockless alone", &[9.0]), ("floor", &[1.0]), ("low", &[2.0]), ("high", &[3.0])];
        assert_eq!(best_other(&row("MB/s", &figures)), Some("high"));
        assert_eq!(best_other(&row("server CPU s/GiB", &figures)), Some("low"));
    }

    #[test]
    fn a_median_stands_with_its_spread() {
        let row = row("s", &[("varying", &[9.0, 1.0, 3.0]), ("steady", &[2.0, 2.001])]);
        assert_eq!(
            ["varying", "steady", "absent"].map(|server| cell(&row, server)),
            ["3.00 (1.00–9.00)", "2.00", ""]
        );
    }

    #[test]
    fn every_recorded_row_has_three_rounds() {
        let results = Results::read(&crate::root().join("docs/benchmarks").join(RESULTS)).unwrap();
        let titles: Vec<_> = results.groups.iter().map(|group| group.title.as_str()).collect();
        assert_eq!(titles, crate::bench::titles());
        let rows = results.groups.iter().flat_map(|group| &group.rows);
        // The count of failed pulls is a sum.
        for row in rows.filter(|row| !row.name.ends_with("in all rounds")) {
            assert!(row.figures["dockless"].len() >= 3, "{}", row.name);
        }
    }

    #[test]
    fn the_readme_quotes_recorded_medians() {
        let results = Results::read(&crate::root().join("docs/benchmarks").join(RESULTS)).unwrap();
        let mut medians = Vec::new();
        for row in results.groups.iter().flat_map(|group| &group.rows) {
            medians.extend(row.figures.keys().map(|server| format!("{} ", cell(row, server))));
        }
        let readme = std::fs::read_to_string(crate::root().join("README.md")).unwrap();
        let section = readme.split("\n## ").find(|section| section.starts_with("Figures")).unwrap();
        let rows = section.lines().filter(|line| line.starts_with('|')).skip(2);
        let quoted: Vec<_> = rows.flat_map(|line| line.split("| ").skip(2)).collect();
        assert!(!quoted.is_empty());
        for figure in quoted.iter().flat_map(|cell| cell.split(", ")) {
            assert!(medians.iter().any(|median| figure.starts_with(median)), "{figure}");
        }
    }

    #[test]
    fn the_pages_of_the_manual_follow_from_the_recorded_figures() {
        let folder = crate::root().join("docs/benchmarks");
        for (name, text) in pages(&Results::read(&folder.join(RESULTS)).unwrap()) {
            assert_eq!(std::fs::read_to_string(folder.join(name)).unwrap(), text, "{name}");
        }
    }
}
