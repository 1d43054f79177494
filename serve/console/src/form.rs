//! What all forms do: an error stands at its field, what was typed stays, and saving is confirmed.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_oci::RepositoryName;
use http::{Response, StatusCode, header};
use maud::{Markup, Render, html};

use super::frame::page;
use super::{Visit, html as respond, see_other, session};

/// The fields whose values the page chooses, so that an error is never theirs.
const CHOSEN: [&str; 6] = ["do", "permission", "role", "days", "issuer", "administrator"];

/// The form of a request, and why it was refused.
#[derive(Default)]
pub struct SentForm {
    /// `None` until it was read.
    pub(super) fields: Option<Query>,
    refusal: Option<Refusal>,
}

struct Refusal {
    message: String,
    field: Option<String>,
}

impl SentForm {
    /// Keeps an error that the user can correct, so that the page shows it. Returns `false` for other errors.
    pub(super) fn refuse(&mut self, error: &ApiError) -> bool {
        let is_mistake =
            [StatusCode::BAD_REQUEST, StatusCode::NOT_FOUND, StatusCode::CONFLICT].contains(&error.status);
        let (Some(fields), Some(first), true) = (&self.fields, error.body.errors.first(), is_mistake) else {
            return false;
        };
        let named = first.detail.as_ref().and_then(|detail| detail["field"].as_str()).map(str::to_owned);
        let field = named.or_else(|| field_of(fields, &first.message));
        self.refusal = Some(Refusal { message: first.message.clone(), field });
        true
    }

    /// What was typed, if it was refused.
    pub(super) fn refused(&self) -> Option<&Query> {
        self.fields.as_ref().filter(|_| self.refusal.is_some())
    }
}

/// The last field that a message quotes or names. The accounts do not know of forms, but their errors do one of both.
fn field_of(fields: &Query, message: &str) -> Option<String> {
    fn words(text: &str) -> impl Iterator<Item = &str> {
        let parts = text.split(|letter: char| letter.is_whitespace() || ",`\"".contains(letter));
        parts.map(|word| word.trim_end_matches([':', ';', '.'])).filter(|word| !word.is_empty())
    }
    let is_mentioned = |word: &str| words(message).any(|other| other == word);
    let mut typed = fields.clone().into_pairs();
    typed.retain(|(name, _)| !CHOSEN.contains(&name.as_str()));
    let quoted = typed.iter().rfind(|(name, text)| name != "password" && words(text).any(is_mentioned));
    quoted.or(typed.iter().rfind(|(name, _)| is_mentioned(name))).map(|(name, _)| name.clone())
}

/// Says which field an error is about.
pub(super) fn at(field: &str, error: impl Into<ApiError>) -> ApiError {
    let mut error = error.into();
    error.body.errors.iter_mut().for_each(|entry| entry.detail = Some(serde_json::json!({ "field": field })));
    error
}

/// The fields of one form of a page.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a>(Option<(&'a Query, &'a Refusal)>);

impl<'a> Fields<'a> {
    /// Those of the form whose `do` is `action`.
    pub(super) fn of(visit: &'a Visit<'_>, action: &str) -> Self {
        let sent = visit.sent.fields.as_ref().filter(|sent| sent.get("do").unwrap_or_default() == action);
        Self(sent.zip(visit.sent.refusal.as_ref()))
    }

    /// What was typed into a field of a refused form.
    pub(super) fn typed(self, name: &str) -> Option<&'a str> {
        self.0.and_then(|(sent, _)| sent.get(name))
    }

    /// A line of text.
    pub(super) fn input(self, label: &'a str, name: &'a str) -> Input<'a> {
        let (initial, example, is_required) = ("", None, false);
        Input { fields: self, label, name, kind: InputKind::Line, initial, example, is_required }
    }

    /// One of several values, each with its label.
    pub(super) fn select(self, label: &str, name: &str, options: &[(&str, &str)], initial: &str) -> Markup {
        let chosen = self.typed(name).unwrap_or(initial);
        html! {
            label { (label) select name=(name) {
                @for (value, text) in options { option value=(value) selected[*value == chosen] { (text) } }
            } }
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum InputKind {
    Line,
    Lines,
    /// It cannot be changed.
    Fixed,
    /// It is never sent back to the browser.
    NewPassword,
    CurrentPassword,
}

/// A field with its label and its error.
#[derive(Clone, Copy)]
pub(super) struct Input<'a> {
    fields: Fields<'a>,
    label: &'a str,
    name: &'a str,
    kind: InputKind,
    initial: &'a str,
    example: Option<&'a str>,
    is_required: bool,
}

impl<'a> Input<'a> {
    pub(super) fn kind(self, kind: InputKind) -> Self {
        Self { kind, ..self }
    }

    pub(super) fn initial(self, initial: &'a str) -> Self {
        Self { initial, ..self }
    }

    pub(super) fn example(self, example: &'a str) -> Self {
        Self { example: Some(example), ..self }
    }

    pub(super) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}

impl Render for Input<'_> {
    fn render(&self) -> Markup {
        let Self { fields, label, name, kind, initial, example, is_required } = *self;
        let error =
            fields.0.map(|(_, refusal)| refusal).filter(|refusal| refusal.field.as_deref() == Some(name));
        let (text, invalid, id) =
            (fields.typed(name).unwrap_or(initial), error.map(|_| "true"), error.map(|_| "mistake"));
        html! {
            div class="field" {
                label { (label)
                    @match kind {
                        InputKind::Lines => {
                            textarea name=(name) rows="2" placeholder=[example] aria-invalid=[invalid] aria-describedby=[id]
                                autofocus[error.is_some()] { (text) }
                        }
                        InputKind::Line | InputKind::Fixed => {
                            input name=(name) value=(text) placeholder=[example] required[is_required] autocomplete="off"
                                readonly[matches!(kind, InputKind::Fixed)] aria-invalid=[invalid] aria-describedby=[id]
                                autofocus[error.is_some()];
                        }
                        InputKind::NewPassword | InputKind::CurrentPassword => {
                            @let is_new = matches!(kind, InputKind::NewPassword);
                            input name=(name) type="password" required minlength=[is_new.then_some(8)]
                                autocomplete=(if is_new { "new-password" } else { "current-password" })
                                aria-invalid=[invalid] aria-describedby=[id] autofocus[error.is_some()];
                        }
                    }
                }
                @if let Some(error) = error { div id="mistake" class="minus name" { (error.message) } }
            }
        }
    }
}

/// What a form has done. The next page says so.
#[derive(Clone, Copy)]
pub(super) enum Done {
    Saved,
    Deleted,
    Requested,
    Restored,
}

impl Done {
    const ALL: [Self; 4] = [Self::Saved, Self::Deleted, Self::Requested, Self::Restored];

    /// Its name in the cookie, and its sentence.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Saved => ("saved", "The change is saved."),
            Self::Deleted => ("deleted", "The deletion is done."),
            Self::Requested => ("requested", "The scan is requested."),
            Self::Restored => ("restored", "The deletion is undone."),
        }
    }

    /// Sends the browser to the page that confirms it. A cookie carries that, so that a reload does not repeat it.
    pub(super) fn then(self, visit: &Visit<'_>, path: &str) -> Response<ResponseBody> {
        with_note(visit, path, self.words().0)
    }

    /// As [`Done::then`] for a deletion of images, which that page offers to undo.
    pub(super) fn undoable(
        visit: &Visit<'_>,
        path: &str,
        repository: &RepositoryName,
        deleted_ms: u64,
    ) -> Response<ResponseBody> {
        with_note(visit, path, &format!("{}:{deleted_ms}:{repository}", Self::Deleted.words().0))
    }

    /// The repository and the time of the deletion that is being confirmed.
    fn deletion(visit: &Visit<'_>) -> Option<(RepositoryName, u64)> {
        let mut parts = session::note(visit)?.split(':').skip(1);
        let deleted_ms = parts.next()?.parse().ok()?;
        Some((RepositoryName::parse(parts.next()?).ok()?, deleted_ms))
    }

    fn of(visit: &Visit<'_>) -> Option<Self> {
        let name = session::note(visit).filter(|_| visit.call.method.is_safe())?.split(':').next()?;
        Self::ALL.into_iter().find(|done| done.words().0 == name)
    }

    /// Ends the confirmation with the page that has shown it.
    pub(super) fn forget(visit: &Visit<'_>, response: &mut Response<ResponseBody>) {
        if Self::of(visit).is_some() && !response.headers().contains_key(header::SET_COOKIE) {
            reply::set(response.headers_mut(), header::SET_COOKIE, &session::note_cookie(visit, ""));
        }
    }
}

fn with_note(visit: &Visit<'_>, path: &str, note: &str) -> Response<ResponseBody> {
    let mut response = see_other(path);
    reply::set(response.headers_mut(), header::SET_COOKIE, &session::note_cookie(visit, note));
    response
}

/// The outcome of the last form, above a page whose `content` may show its error.
pub(super) fn outcome(visit: &Visit<'_>, content: &Markup) -> Markup {
    html! {
        @if let Some(refusal) = &visit.sent.refusal {
            p class="note bad name" role="alert" {
                "Nothing was saved: "
                @if content.0.contains(" id=\"mistake\"") { a href="#mistake" { "correct the marked field" } "." } @else { (refusal.message) }
            }
        } @else if let Some(done) = Done::of(visit) {
            p class="note good" role="status" { (done.words().1) }
            @if let Some((repository, deleted_ms)) = Done::deletion(visit) {
                (super::bin::undo_button(visit, &repository, deleted_ms))
            }
        }
    }
}

/// Keeps a form that came without a session, until the user has logged in. That may be at a provider, and so happens in
/// another tab.
pub(super) fn keep_for_login(visit: &Visit<'_>, sent: &Query, status: StatusCode) -> Response<ResponseBody> {
    let query = visit.call.query.with(&[]);
    let content = html! {
        h1 { "Your session has ended" }
        p { "Nothing was saved, and this page keeps what you have typed." }
        ol {
            li { a href="/login" target="_blank" { "Log in" } " in a new tab." }
            li { "Come back to this one, and send the form again." }
        }
        form method="post" action={ (visit.path) @if !query.is_empty() { "?" (query) } } {
            @for (name, value) in sent.clone().into_pairs() { input type="hidden" name=(name) value=(value); }
            button class="main" { "Send the form again" }
        }
    };
    respond(status, page(visit, "Your session has ended", &content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_belongs_to_the_field_that_it_quotes_or_names() {
        let form =
            Query::parse("do=team&team=web&members=ann,+Bob&repositories=other/**&password=web").unwrap();
        for (message, field) in [
            ("there is no user `Bob` for the team web", Some("members")),
            ("other/** is not below acme/", Some("repositories")),
            ("there is a team web already", Some("team")),
            ("the password is too short", Some("password")),
            ("the ledger is full", None),
        ] {
            assert_eq!(field_of(&form, message).as_deref(), field, "{message}");
        }
    }
}
