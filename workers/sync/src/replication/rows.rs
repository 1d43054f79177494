//! What the rules keep in the ledger, where every member has it:
//!
//! | key below `job/replication/` | value |
//! | --- | --- |
//! | `rule-NAME/status` | the latest [`RuleStatus`] |
//! | `rule-NAME/request` | the number of the latest request for a comparison |
//! | `rule-NAME/confirmed` | that of the latest one that confirms deletions |
//! | `rule-NAME/upload-KEY` | an unfinished upload, for the [`UploadJournal`] |
//! | `rule-NAME/setting-REPOSITORY:TAG` | the [`ReplicatedTag`] of a tag that is being set at the target, by a rule that deletes |
//! | `rule-NAME/copy-REPOSITORY:TAG/MEMBER` | the record of that member's last copy while other members were unreachable |
//! | `rule-NAME/work-MEMBER` | a number that grows whenever that member of a swarm may have changed the target |
//! | `tags-SCOPE/REPOSITORY:TAG` | a [`ReplicatedTag`] |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dockless_meta::{ACCOUNT_CHANGES_MAX, AccountChange, Command, Ledger, Rejection, View};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::Error;
use dockless_rest::replication::RuleStatus;
use dockless_runtime::async_trait;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Rule;
use crate::copy::UploadJournal;

const PREFIX: &str = dockless_meta::RowKind::Replication.prefix();

const UPLOAD: &str = "upload-";
const SETTING: &str = "setting-";
const COPY: &str = "copy-";
const WORK: &str = "work-";

/// How often a change is tried while others change the same rows.
const ATTEMPTS_MAX: usize = 5;

/// The image that a tag had at the source when a rule last dealt with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicatedTag {
    pub(super) digest: Digest,
    /// Of the image with its attachments.
    pub(super) fingerprint: String,
    /// When a move set the tag here, in milliseconds since 1970. Only such a tag may be moved again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) moved_ms: Option<u64>,
    /// For a rule with platforms, a hash of these and of the source's index, from which `digest` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) selection: Option<String>,
    /// The push times of the tag in this registry and in the other one, as far as they tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) here_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) there_ms: Option<u64>,
    /// When the target deleted the copied tag, if it stays deleted there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) deleted_ms: Option<u64>,
    /// Whether the push time of the tag in this registry is a guess.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_guessed: bool,
    /// Whether the tag is a copy by this rule that has come back under a longer name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_echo: bool,
    /// Whether the source has lost the tag with many others, so that its deletion waits for a confirmation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_unconfirmed: bool,
}

/// New values of rows by their keys; `None` deletes one.
pub(super) type Changes = BTreeMap<String, Option<String>>;

/// The rows of one rule.
#[derive(Clone)]
pub(super) struct Rows {
    pub(super) ledger: Arc<dyn Ledger>,
    /// The second components of its keys.
    pub(super) owners: [String; 2],
}

impl Rows {
    pub(super) fn new(ledger: Arc<dyn Ledger>, rule: &Rule) -> Self {
        Self { ledger, owners: [format!("rule-{}", rule.name), format!("tags-{}", rule.scope())] }
    }

    fn rule_key(&self, name: &str) -> String {
        format!("{PREFIX}{}/{name}", self.owners[0])
    }

    fn tags_prefix(&self) -> String {
        format!("{PREFIX}{}/", self.owners[1])
    }

    fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Error> {
        Ok(self.ledger.view()?.row(key)?.and_then(|text| serde_json::from_str(&text).ok()))
    }

    pub(super) fn status(&self) -> Result<RuleStatus, Error> {
        Ok(self.get(&self.rule_key("status"))?.unwrap_or_default())
    }

    pub(super) fn request(&self) -> Result<u64, Error> {
        Ok(self.get(&self.rule_key("request"))?.unwrap_or_default())
    }

    pub(super) fn confirmed(&self) -> Result<u64, Error> {
        Ok(self.get(&self.rule_key("confirmed"))?.unwrap_or_default())
    }

    /// `inner` is the name of the repository below the prefixes of the rule.
    pub(super) fn record(&self, inner: &str, tag: &Tag) -> Result<Option<ReplicatedTag>, Error> {
        self.get(&format!("{}{inner}:{tag}", self.tags_prefix()))
    }

    /// The record of a tag by the repository into which `rule`, which has these rows, copies it.
    pub(super) fn record_of_target(
        &self,
        rule: &Rule,
        target: &RepositoryName,
        tag: &Tag,
    ) -> Result<Option<ReplicatedTag>, Error> {
        let Some(source) = rule.images.source_of(target) else { return Ok(None) };
        self.record(rule.images.inner(&source).unwrap_or_default(), tag)
    }

    /// Whether a tag of this registry has been moved or deleted, as far as this node knows.
    pub(super) fn has_existed(&self, repository: &RepositoryName, tag: &Tag) -> Result<bool, Error> {
        Ok(!self.ledger.view()?.earlier_targets(repository, tag, 1)?.is_empty())
    }

    /// Reserves the name of a repository of which a move has brought no tag, because the move may end without it.
    pub(super) fn reserve_name(
        &self,
        changes: &mut Changes,
        repository: &RepositoryName,
    ) -> Result<(), Error> {
        let view = self.ledger.view()?;
        if view.usage(repository)?.tags == 0 && !view.is_reserved(repository)? {
            let AccountChange { key, after, .. } = view.reserving_of_name(repository)?;
            changes.insert(key, after);
        }
        Ok(())
    }

    fn intent_key(&self, inner: &str, tag: &Tag) -> String {
        self.rule_key(&format!("{SETTING}{inner}:{tag}"))
    }

    /// The record that a tag would have got if the rule had not been interrupted while it set the tag.
    pub(super) fn intent(&self, inner: &str, tag: &Tag) -> Result<Option<ReplicatedTag>, Error> {
        self.get(&self.intent_key(inner, tag))
    }

    /// See [`Rows::intent`].
    pub(super) async fn store_intent(
        &self,
        inner: &str,
        tag: &Tag,
        record: &ReplicatedTag,
    ) -> Result<(), Error> {
        self.store(&Changes::from([(self.intent_key(inner, tag), Some(json!(record).to_string()))])).await
    }

    /// Adds the deletion of an intent, if the tag has one.
    pub(super) fn end_intent(&self, changes: &mut Changes, inner: &str, tag: &Tag) {
        if self.intent(inner, tag) != Ok(None) {
            changes.insert(self.intent_key(inner, tag), None);
        }
    }

    fn copies_prefix(&self, inner: &str, tag: &Tag) -> String {
        self.rule_key(&format!("{COPY}{inner}:{tag}/"))
    }

    /// The records that single members have stored for a tag, each with its key.
    pub(super) fn copies(&self, inner: &str, tag: &Tag) -> Result<Vec<(String, ReplicatedTag)>, Error> {
        let rows =
            self.ledger.view()?.accounts(&self.copies_prefix(inner, tag), None, ACCOUNT_CHANGES_MAX)?;
        Ok(rows
            .into_iter()
            .filter_map(|(key, text)| Some((key, serde_json::from_str(&text).ok()?)))
            .collect())
    }

    /// See [`Rows::copies`].
    pub(super) fn set_copy(
        &self,
        changes: &mut Changes,
        inner: &str,
        tag: &Tag,
        member: &str,
        record: &ReplicatedTag,
    ) {
        changes.insert(self.copies_prefix(inner, tag) + member, Some(json!(record).to_string()));
    }

    /// The tags that have any record or an intent, by repository.
    pub(super) fn recorded(&self) -> Result<BTreeMap<String, BTreeSet<Tag>>, Error> {
        let (view, mut all) = (self.ledger.view()?, BTreeMap::<_, BTreeSet<_>>::new());
        for prefix in [self.tags_prefix(), self.rule_key(SETTING), self.rule_key(COPY)] {
            let mut after = None::<String>;
            loop {
                let mut page = view.accounts(&prefix, after.as_deref(), ACCOUNT_CHANGES_MAX)?;
                for (inner, rest) in page.iter().filter_map(|(key, _)| key[prefix.len()..].split_once(':')) {
                    let tag = rest.split_once('/').map_or(rest, |(tag, _member)| tag);
                    all.entry(inner.to_owned()).or_default().extend(Tag::parse(tag));
                }
                let Some((last, _)) = page.pop() else { break };
                after = Some(last);
            }
        }
        Ok(all)
    }

    pub(super) fn set_record(
        &self,
        changes: &mut Changes,
        inner: &str,
        tag: &Tag,
        record: Option<&ReplicatedTag>,
    ) {
        changes.insert(
            format!("{}{inner}:{tag}", self.tags_prefix()),
            record.map(|record| json!(record).to_string()),
        );
    }

    pub(super) fn set_status(&self, changes: &mut Changes, status: &RuleStatus) {
        changes.insert(self.rule_key("status"), Some(json!(status).to_string()));
    }

    pub(super) fn count_work(&self, changes: &mut Changes, member: &str) {
        let key = self.rule_key(&format!("{WORK}{member}"));
        let count = self.get::<u64>(&key).ok().flatten().unwrap_or(0);
        changes.insert(key, Some(count.wrapping_add(1).to_string()));
    }

    /// The keys and values that [`Rows::count_work`] has stored for all members but one.
    pub(super) fn work_of_others(&self, member: &str) -> Result<Vec<(String, String)>, Error> {
        let prefix = self.rule_key(WORK);
        let mut counts = self.ledger.view()?.accounts(&prefix, None, ACCOUNT_CHANGES_MAX)?;
        counts.retain(|(key, _)| key[prefix.len()..] != *member);
        Ok(counts)
    }

    pub(super) async fn store_request(&self, request: u64, confirms_deletions: bool) -> Result<(), Error> {
        let names = ["request"].into_iter().chain(confirms_deletions.then_some("confirmed"));
        self.store(&names.map(|name| (self.rule_key(name), Some(request.to_string()))).collect()).await
    }

    /// Deletes the entries of uploads, once no tag needs any.
    pub(super) async fn forget_uploads(&self) -> Result<(), Error> {
        delete_below(&*self.ledger, &self.rule_key(UPLOAD)).await
    }

    /// Stores the rows that differ, in one command.
    pub(super) async fn store(&self, changes: &Changes) -> Result<(), Error> {
        store(&*self.ledger, changes).await
    }
}

#[async_trait]
impl UploadJournal for Rows {
    async fn read(&self, key: &str) -> Option<String> {
        self.ledger.view().ok()?.row(&self.rule_key(&format!("{UPLOAD}{key}"))).ok()?
    }

    async fn write(&self, key: &str, entry: Option<String>) {
        let changes = Changes::from([(self.rule_key(&format!("{UPLOAD}{key}")), entry)]);
        if let Err(error) = self.store(&changes).await {
            tracing::debug!(%error, "cannot store the state of an upload; it begins again after a failure");
        }
    }
}

async fn store(ledger: &dyn Ledger, wanted: &Changes) -> Result<(), Error> {
    for _ in 0..ATTEMPTS_MAX {
        let mut changes = Vec::new();
        for (key, after) in wanted {
            let before = ledger.view()?.row(key)?;
            if before != *after {
                changes.push(AccountChange { key: key.clone(), before, after: after.clone() });
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        match ledger.submit(Command::ChangeAccounts { changes }).await?.outcome {
            Err(Rejection::AccountChanged { .. }) => {}
            outcome => return Ok(outcome.map(drop)?),
        }
    }
    Err(Error::Unavailable("other members change the state of the rule too".to_owned()))
}

/// The second components of all keys.
pub(super) fn owners(view: &View) -> Result<BTreeSet<String>, Error> {
    let (mut owners, mut after) = (BTreeSet::new(), None::<String>);
    while let Some((key, _)) = view.accounts(PREFIX, after.as_deref(), 1)?.pop() {
        let owner = key[PREFIX.len()..].split('/').next().unwrap_or_default();
        after = Some(format!("{PREFIX}{owner}/{}", char::MAX));
        owners.insert(owner.to_owned());
    }
    Ok(owners)
}

/// Deletes the rows of a rule that no longer exists.
pub(super) async fn delete(ledger: &dyn Ledger, owner: &str) -> Result<(), Error> {
    delete_below(ledger, &format!("{PREFIX}{owner}/")).await
}

async fn delete_below(ledger: &dyn Ledger, prefix: &str) -> Result<(), Error> {
    loop {
        let page = ledger.view()?.accounts(prefix, None, ACCOUNT_CHANGES_MAX)?;
        if page.is_empty() {
            return Ok(());
        }
        store(ledger, &page.into_iter().map(|(key, _)| (key, None)).collect()).await?;
    }
}
