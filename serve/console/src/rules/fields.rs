//! From a rule to the inputs of its form, and back.

use dockless_common::query::Query;
use dockless_rest::rules::{Field, Input, Kind};
use maud::{Markup, html};
use serde_json::{Map, Value};

/// A field's value in a rule, as the form has it.
fn stored_text(field: &Field, rule: &Value) -> String {
    let word = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let separator = if field.input == Input::Words { " " } else { "\n" };
    match (&rule[field.name], field.input) {
        (Value::Null, Input::Choice(choices)) => choices[0].0.to_owned(),
        (Value::Null | Value::Bool(false), _) | (_, Input::Secret) => String::new(),
        (Value::Array(items), _) => Vec::from_iter(items.iter().map(word)).join(separator).trim().to_owned(),
        (value, _) => word(value).trim().to_owned(),
    }
}

/// The text that a browser has sent for a field. Browsers send each line break as CRLF.
fn sent_text(field: &Field, form: &Query) -> String {
    let text = form.get(field.name).unwrap_or_default().replace("\r\n", "\n");
    if field.input == Input::Secret { text } else { text.trim().to_owned() }
}

fn value_of(field: &Field, text: &str) -> Result<Value, String> {
    let list = |items: &mut dyn Iterator<Item = &str>| {
        items.map(str::trim).filter(|item| !item.is_empty()).collect()
    };
    Ok(match field.input {
        Input::Text | Input::Secret | Input::Choice(_) => text.into(),
        Input::Number => text
            .parse::<u32>()
            .map_err(|_| format!("`{}`: it needs a whole number, not `{text}`", field.name))?
            .into(),
        Input::Words => list(&mut text.split([',', ' ', '\t'])),
        Input::Lines => list(&mut text.lines()),
        Input::File => format!("{text}\n").into(),
        Input::Files => vec![format!("{text}\n")].into(),
        Input::Flag => true.into(),
    })
}

fn removal_name(field: &Field) -> String {
    format!("without-{}", field.name)
}

/// What is wrong with one field.
pub(super) struct Mistake {
    name: &'static str,
    pub(super) label: &'static str,
    text: String,
}

impl Mistake {
    /// Reads an error of the settings, if it is about a field. It names the key at its beginning, or in a last line.
    pub(super) fn of(kind: &Kind, message: &str) -> Option<Self> {
        let (key, text) = match message.trim_end().rsplit_once("\nin `") {
            Some((text, key)) => (key.trim_end_matches('`'), text),
            None => message.strip_prefix('`')?.split_once("`: ")?,
        };
        let Field { name, label, .. } =
            kind.all_fields().find(|field| key.rsplit('.').next() == Some(field.name))?;
        Some(Self { name, label, text: text.to_owned() })
    }
}

/// The rule that a form describes. What the user has not changed stays as it is `stored`, also fields that the form lacks.
pub(super) fn read(kind: &Kind, stored: &Value, form: &Query) -> Result<Value, String> {
    let mut rule = stored.as_object().cloned().unwrap_or_else(Map::new);
    for field in kind.all_fields() {
        let text = sent_text(field, form);
        if form.get(&removal_name(field)).is_none()
            && text == stored_text(field, stored).replace("\r\n", "\n")
        {
            continue;
        }
        match text.is_empty() {
            true => rule.remove(field.name),
            false => rule.insert(field.name.to_owned(), value_of(field, &text)?),
        };
    }
    Ok(rule.into())
}

/// The inputs, with what was `sent` or else with the `stored` rule. `is_own`: whether it is a rule of owners.
pub(super) fn inputs(
    kind: &Kind,
    stored: &Value,
    sent: Option<&Query>,
    mistake: Option<&Mistake>,
    is_own: bool,
) -> Markup {
    let text = |field: &Field| sent.map_or_else(|| stored_text(field, stored), |form| sent_text(field, form));
    let one = |field: &Field| {
        let is_removed = sent.is_some_and(|form| form.get(&removal_name(field)).is_some());
        html! {
            (input(field, &text(field), !stored[field.name].is_null(), is_own))
            @if let Some(mistake) = mistake.filter(|mistake| mistake.name == field.name) {
                div class="minus name" { (mistake.text) }
            }
            @if field.input == Input::Secret && !stored[field.name].is_null() {
                label class="choice" { input type="checkbox" name=(removal_name(field)) checked[is_removed]; "Remove the stored one" }
            }
        }
    };
    html! {
        @for field in kind.fields { (one(field)) }
        @if !kind.further.is_empty() {
            details open[kind.further.iter().any(|field| !text(field).is_empty())] {
                summary { "More" }
                div class="stack" { @for field in kind.further { (one(field)) } }
            }
        }
    }
}

fn input(field: &Field, text: &str, is_stored: bool, is_own: bool) -> Markup {
    let Field { name, label, input, example, is_required } = field;
    let example = Some(*example).filter(|example| !example.is_empty());
    html! {
        @match input {
            Input::Flag => label class="choice" { input type="checkbox" name=(name) value="true" checked[!text.is_empty()]; (label) },
            Input::Lines | Input::File | Input::Files => label { (label)
                textarea name=(name) rows=(if *input == Input::Lines { 2 } else { 5 }) placeholder=[example] spellcheck="false" { (text) }
            },
            Input::Secret => label { (label)
                input type="password" name=(name) value=(text) autocomplete="new-password"
                    placeholder=[is_stored.then_some("stays as it is stored")];
            },
            Input::Choice(choices) => label { (label)
                select name=(name) {
                    // Owners can make no exception.
                    @for (value, label) in choices.iter().filter(|(value, _)| !is_own || *value != "off") {
                        option value=(value) selected[*value == text] { (label) }
                    }
                    @if choices.iter().all(|(value, _)| *value != text) { option selected { (text) } }
                }
            },
            Input::Text | Input::Words | Input::Number => label { (label)
                input name=(name) value=(text) placeholder=[example] required[*is_required] autocomplete="off"
                    inputmode=[(*input == Input::Number).then_some("numeric")];
            },
        }
    }
}

/// The title of a rule in a list, and its other fields in words.
pub(super) fn summary(kind: &Kind, rule: &Value) -> (String, Vec<String>) {
    let mut texts = kind.all_fields().filter(|field| !rule[field.name].is_null()).filter_map(|field| {
        let text = match field.input {
            Input::Flag => {
                return (rule[field.name] == true).then(|| (field.label.to_owned(), String::new()));
            }
            Input::Secret | Input::File | Input::Files => "stored".to_owned(),
            Input::Choice(choices) => {
                let text = stored_text(field, rule);
                choices
                    .iter()
                    .find(|(value, _)| *value == text)
                    .map_or(text, |(_, label)| (*label).to_owned())
            }
            _ => stored_text(field, rule).replace('\n', ", "),
        };
        Some((format!("{}: ", field.label.trim_end_matches(", one a line")), text))
    });
    let (_, title) = texts.next().unwrap_or_default();
    (title, texts.map(|(label, text)| label + &text).collect())
}
