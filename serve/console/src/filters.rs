//! The search, the order and the filters of the start page, from its address and as a form.

use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_oci::ErrorCode;
use dockless_registry::access::Visibility;
use dockless_registry::kind::Category;
use dockless_registry::scans::Severity;
use dockless_registry::{ListOrder, ListQuery};
use maud::{Markup, html};

use super::Visit;

/// A parameter with a fixed set of values. The first is the default.
struct Choice<T: 'static> {
    name: &'static str,
    label: &'static str,
    /// The value in the address, its text, and what it means.
    options: &'static [(&'static str, &'static str, T)],
}

const ORDER: Choice<ListOrder> = Choice {
    name: "sort",
    label: "Sort by",
    options: &[
        ("pushed", "last push", ListOrder::Pushed),
        ("pulls", "pulls", ListOrder::Pulls),
        ("size", "size", ListOrder::Size),
        ("name", "name", ListOrder::Name),
    ],
};

const KIND: Choice<Option<Category>> = Choice {
    name: "kind",
    label: "Kind",
    options: &[
        ("", "all", None),
        ("image", "images", Some(Category::Image)),
        ("chart", "Helm charts", Some(Category::Chart)),
        ("model", "AI models", Some(Category::Model)),
        ("cache", "build caches", Some(Category::BuildCache)),
        ("other", "other artifacts", Some(Category::Other)),
    ],
};

const SOURCE: Choice<Option<bool>> = Choice {
    name: "source",
    label: "Source",
    options: &[
        ("pushed", "pushed here", Some(false)),
        ("cached", "cached", Some(true)),
        ("all", "all", None),
    ],
};

const VISIBILITY: Choice<Option<Visibility>> = Choice {
    name: "visibility",
    label: "Visibility",
    options: &[
        ("", "all", None),
        ("public", "public", Some(Visibility::Public)),
        ("internal", "internal", Some(Visibility::Internal)),
        ("private", "private", Some(Visibility::Private)),
    ],
};

const SEVERITY: Choice<Option<Severity>> = Choice {
    name: "severity",
    label: "Vulnerabilities",
    options: &[
        ("", "with or without", None),
        ("critical", "critical", Some(Severity::Critical)),
        ("high", "high or worse", Some(Severity::High)),
        ("any", "any", Some(Severity::Unknown)),
    ],
};

impl<T: Copy> Choice<T> {
    fn read(&self, query: &Query) -> Result<T, ApiError> {
        let given = query.get(self.name).unwrap_or_default();
        let chosen = self.options.iter().find(|(value, ..)| given.is_empty() || *value == given);
        chosen.map(|(.., meaning)| *meaning).ok_or_else(|| {
            let values = self.options.iter().map(|(value, ..)| *value).filter(|value| !value.is_empty());
            let message = format!("`{}` is one of: {}", self.name, Vec::from_iter(values).join(", "));
            ApiError::bad(ErrorCode::Unsupported, message)
        })
    }

    fn field(&self, query: &Query) -> Markup {
        self.field_with(query.get(self.name))
    }

    fn field_with(&self, chosen: Option<&str>) -> Markup {
        html! {
            label { (self.label)
                select name=(self.name) {
                    @for (value, text, _) in self.options {
                        option value=(value) selected[chosen == Some(*value)] { (text) }
                    }
                }
            }
        }
    }
}

/// What the start page is asked for.
pub(super) struct Filters {
    /// What the registry's index answers.
    pub(super) list: ListQuery,
    pub(super) visibility: Option<Visibility>,
    /// A vulnerability must be at least this severe.
    pub(super) severity: Option<Severity>,
}

impl Filters {
    pub(super) fn read(visit: &Visit<'_>) -> Result<Self, ApiError> {
        let query = &visit.call.query;
        let text = query.get("q").unwrap_or_default().trim();
        // People paste the name of an image with its registry.
        let text = text.strip_prefix(&format!("{}/", visit.host)).unwrap_or(text).to_owned();
        // A search finds cached images too.
        let is_cached =
            if text.is_empty() || query.get(SOURCE.name).is_some() { SOURCE.read(query)? } else { None };
        let list = ListQuery { text, order: ORDER.read(query)?, category: KIND.read(query)?, is_cached };
        Ok(Self { list, visibility: VISIBILITY.read(query)?, severity: SEVERITY.read(query)? })
    }

    /// Whether the index cannot tell all that is asked, so that each repository has to be checked.
    pub(super) fn needs_checks(&self) -> bool {
        self.visibility.is_some() || self.severity.is_some()
    }

    /// Whether all repositories are listed.
    pub(super) fn is_empty(&self) -> bool {
        self.list.text.is_empty() && self.list.category.is_none() && !self.needs_checks()
    }

    pub(super) fn form(&self, visit: &Visit<'_>, has_cached: bool) -> Markup {
        let query = &visit.call.query;
        let source = SOURCE.options.iter().find(|(.., is_cached)| *is_cached == self.list.is_cached);
        html! {
            form class="filters" action="/" aria-label="Sort and filter" {
                @if !self.list.text.is_empty() { input type="hidden" name="q" value=(self.list.text); }
                (ORDER.field(query))
                @if has_cached { (SOURCE.field_with(source.map(|(value, ..)| *value))) }
                (KIND.field(query))
                @if visit.access().required() { (VISIBILITY.field(query)) }
                (SEVERITY.field(query))
                button { "Apply" }
            }
        }
    }
}
