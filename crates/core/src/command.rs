//! The commands that go through the log, and their replies. A command contains everything that `apply` may depend on,
//! besides the rows and the entry's stamp.

use serde::{Deserialize, Serialize};

use crate::{
    cluster::ShardId,
    codec::{self, compile_codec_here},
    format::{Format, RaiseFormat},
    id::AppId,
    idempotency::{
        AbandonAttemptCommand, AbandonCommand, AbandonReply, AttemptId, BeginCommand, BeginReply, CompleteCommand,
        CompleteReply, Compressed, DeleteRecordCommand, DeleteRecordReply, ExtendCommand, ExtendReply, Response,
        SettleRecordCommand, SettleRecordReply, StoredResponse,
    },
    limits::{
        AddCredits, AnswerAheadCommand, AssignCommand, BanCommand, BanReply, CheckCommand, CheckItem, CheckReply,
        CopyPolicies, CreditsReply, DecideCommand, EndHold, FenceCommand, ForgetOutcome, GiveBackCommand, HoldCommand,
        HoldReply, LeaseCommand, LeaseOutcome, LimitRefusal, RecordRefusalCommand, RefundCommand, RefundReply,
        ResetCommand, ResetReply, RevokeCredits, SetDate,
    },
    names::AppRef,
    operation::operations,
    replay::{EndLegacyHold, EndLegacyHoldReply, LegacyHold, SpendCommand},
    restore::ResumeAfterRestore,
    restore_record::RestoreRecord,
    system::{SystemCommand, SystemReply},
    time::ShardTime,
    webhooks::{
        BATCH_WORK_MAX, CopyOperationalEndpoints, DeliveryOutcome, NewMessage, OPERATIONAL_EVENT_ROWS, RecordOutcomes,
        Reencrypt, WebhookAction, WebhookCommand, WebhookReply,
    },
};

/// The maximum number of commands in one log entry.
pub const BATCH_COMMANDS_MAX: usize = 512;
/// The maximum encoded size of a log entry with several commands. A larger command gets an entry of its own.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum size of one command. The largest command is an incoming webhook with its headers.
pub const COMMAND_BYTES_MAX: usize = 7 << 19;

/// The maximum estimated number of rows that the commands of one entry may write, so that an entry is applied within a
/// few milliseconds. A single command may exceed it.
pub const BATCH_ROWS_MAX: usize = 2_000;

/// The content of one Raft entry: the leader's timestamp, and a batch of commands that are applied in order at that
/// time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryBatch {
    pub stamp: ShardTime,
    pub commands: Vec<Command>,
    /// The term of the leader that made the entry.
    #[serde(default)]
    pub term: u64,
}

/// A change to one shard. It is stored as MessagePack: a variant by its name, and its fields by their positions. So a
/// renamed variant needs `serde(rename)`, and fields may only be added at the end. The golden tests fail otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Command {
    Check(CheckCommand),
    #[serde(rename = "Hold")]
    LegacyHold(LegacyHold),
    #[serde(rename = "Settle")]
    EndLegacyHold(EndLegacyHold),
    Refund(RefundCommand),
    Reset(ResetCommand),
    CopyPolicies(CopyPolicies),
    /// Processes at most `limit` rows of the expiry table that are due at or before `up_to`.
    Expire {
        up_to: ShardTime,
        limit: u32,
    },
    System(SystemCommand),
    Begin(BeginCommand),
    Complete(CompleteCommand),
    Abandon(AbandonCommand),
    Extend(ExtendCommand),
    DeleteRecord(DeleteRecordCommand),
    Webhook(Box<WebhookCommand>),
    RecordOutcomes(RecordOutcomes),
    #[serde(rename = "CopyOperational")]
    CopyOperationalEndpoints(CopyOperationalEndpoints),
    SettleRecord(SettleRecordCommand),
    Spend(SpendCommand),
    #[serde(rename = "Credit")]
    GiveBack(GiveBackCommand),
    /// Runs one batch of the next background task in the queue: a redelivery job or a bulk deletion.
    #[serde(rename = "RunPieces")]
    RunBackgroundBatch,
    RaiseFormat(RaiseFormat),
    Reencrypt(Reencrypt),
    #[serde(rename = "Ahead")]
    AnswerAhead(AnswerAheadCommand),
    #[serde(rename = "Resume")]
    ResumeAfterRestore(ResumeAfterRestore),
    Lease(LeaseCommand),
    Assign(AssignCommand),
    SetDate(SetDate),
    #[serde(rename = "NoteRefusal")]
    RecordRefusal(RecordRefusalCommand),
    #[serde(rename = "HoldUntilDecided")]
    Hold(HoldCommand),
    Decide(DecideCommand),
    EndHold(EndHold),
    Fence(FenceCommand),
    ForgetOutcome(ForgetOutcome),
    AddCredits(AddCredits),
    RevokeCredits(RevokeCredits),
    Ban(BanCommand),
    AbandonAttempt(AbandonAttemptCommand),
}

/// The reply to a [`Command`]. The table below says which reply belongs to which command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Reply {
    Check(CheckReply),
    Hold(HoldReply),
    #[serde(rename = "Settle")]
    EndLegacyHold(EndLegacyHoldReply),
    Refund(RefundReply),
    Reset(ResetReply),
    /// This shard now has every policy up to this revision of the system shard.
    CopyPolicies {
        synced_revision: u64,
    },
    /// The number of rows of the expiry table that were processed.
    Expire {
        removed: u32,
    },
    System(SystemReply),
    /// The command is for a data shard but reached the system shard, or the reverse. That is a bug in the sender, and
    /// nothing was changed.
    Misrouted,
    Begin(BeginReply),
    Complete(CompleteReply),
    Abandon(AbandonReply),
    Extend(ExtendReply),
    DeleteRecord(DeleteRecordReply),
    Webhook(Box<WebhookReply>),
    /// The number of delivery outcomes that changed any state.
    RecordOutcomes {
        recorded: u32,
    },
    /// The revision of the shard's copy of the operational endpoints after the command.
    #[serde(rename = "CopyOperational")]
    CopyOperationalEndpoints {
        revision: u64,
    },
    SettleRecord(SettleRecordReply),
    /// The tokens that the leader had admitted from memory were charged to their buckets.
    Spend,
    #[serde(rename = "RunPieces")]
    RunBackgroundBatch,
    /// The shard's storage format after the command.
    RaiseFormat(Format),
    /// The number of secrets that were replaced, or `None` if the shard's format doesn't support this command yet.
    Reencrypt(Option<u32>),
    #[serde(rename = "Ahead")]
    AnswerAhead,
    /// The record of the shard's restore, or `None` if the shard was never restored from a backup.
    #[serde(rename = "Resume")]
    ResumeAfterRestore(Option<Box<RestoreRecord>>),
    Lease(Vec<LeaseOutcome>),
    /// Why the plan assignments were rejected, or `None` if they were stored.
    Assign(Option<LimitRefusal>),
    #[serde(rename = "Noted")]
    Recorded,
    /// Whether the hold belonged to the attempt that the command named.
    EndHold(bool),
    /// Whether the named attempt of the cross-shard check was admitted.
    Fence(bool),
    AddCredits(CreditsReply),
    Ban(BanReply),
}

compile_codec_here!(Command, Reply);

operations! {
    Check(CheckCommand) -> CheckReply { Reply::Check(reply) => reply }
    Hold(HoldCommand) -> HoldReply { Reply::Hold(reply) => reply }
    Decide(DecideCommand) -> HoldReply { Reply::Hold(reply) => reply }
    EndHold(EndHold) -> bool { Reply::EndHold(had_attempt) => had_attempt }
    Fence(FenceCommand) -> bool { Reply::Fence(is_admitted) => is_admitted }
    ForgetOutcome(ForgetOutcome) -> () { Reply::Recorded => () }
    LegacyHold(LegacyHold) -> HoldReply { Reply::Hold(reply) => reply }
    EndLegacyHold(EndLegacyHold) -> EndLegacyHoldReply { Reply::EndLegacyHold(reply) => reply }
    Refund(RefundCommand) -> RefundReply { Reply::Refund(reply) => reply }
    GiveBack(GiveBackCommand) -> RefundReply { Reply::Refund(reply) => reply }
    Reset(ResetCommand) -> ResetReply { Reply::Reset(reply) => reply }
    Ban(BanCommand) -> BanReply { Reply::Ban(reply) => reply }
    CopyPolicies(CopyPolicies) -> u64 { Reply::CopyPolicies { synced_revision } => synced_revision }
    System(SystemCommand) -> SystemReply { Reply::System(reply) => reply }
    Begin(BeginCommand) -> BeginReply { Reply::Begin(reply) => reply }
    Complete(CompleteCommand) -> CompleteReply { Reply::Complete(reply) => reply }
    Abandon(AbandonCommand) -> AbandonReply { Reply::Abandon(reply) => reply }
    AbandonAttempt(AbandonAttemptCommand) -> AbandonReply { Reply::Abandon(reply) => reply }
    Extend(ExtendCommand) -> ExtendReply { Reply::Extend(reply) => reply }
    DeleteRecord(DeleteRecordCommand) -> DeleteRecordReply { Reply::DeleteRecord(reply) => reply }
    SettleRecord(SettleRecordCommand) -> SettleRecordReply { Reply::SettleRecord(reply) => reply }
    Webhook(WebhookCommand) -> WebhookReply { Reply::Webhook(reply) => *reply }
    RecordOutcomes(RecordOutcomes) -> u32 { Reply::RecordOutcomes { recorded } => recorded }
    CopyOperationalEndpoints(CopyOperationalEndpoints) -> u64 { Reply::CopyOperationalEndpoints { revision } => revision }
    RaiseFormat(RaiseFormat) -> Format { Reply::RaiseFormat(format) => format }
    Reencrypt(Reencrypt) -> Option<u32> { Reply::Reencrypt(replaced) => replaced }
    Lease(LeaseCommand) -> Vec<LeaseOutcome> { Reply::Lease(outcomes) => outcomes }
    Assign(AssignCommand) -> Option<LimitRefusal> { Reply::Assign(refusal) => refusal }
    AddCredits(AddCredits) -> CreditsReply { Reply::AddCredits(reply) => reply }
    RevokeCredits(RevokeCredits) -> CreditsReply { Reply::AddCredits(reply) => reply }
    SetDate(SetDate) -> () { Reply::Recorded => () }
    RecordRefusal(RecordRefusalCommand) -> () { Reply::Recorded => () }
    ResumeAfterRestore(ResumeAfterRestore) -> Option<RestoreRecord> { Reply::ResumeAfterRestore(restored) => restored.map(|restored| *restored) }
}

/// An upper bound on the encoded size of a command or item without its strings: tags, lengths and integers.
const FIXED_BYTES: usize = 96;
/// The encoding overhead of each part of a stored response: a tag and a length.
const PART_BYTES: usize = 12;

/// The encoded size of a publish command without its message and its idempotency scope and key. Most of it is the
/// application's name.
const PUBLISH_BYTES: usize = 512;
/// The encoded size of a delivery outcome without its strings: four ids, integers and variant names.
const OUTCOME_BYTES: usize = 256;

/// The estimated number of rows that publishing a message writes, plus `ROWS_PER_DELIVERY` for each endpoint.
const ROWS_PER_MESSAGE: usize = 6;
const ROWS_PER_DELIVERY: usize = 4;
/// The estimated number of rows written by a command that has no estimate of its own.
const DEFAULT_ROWS_ESTIMATE: usize = 4;

/// The caller of a command. Shared resources are divided fairly between callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Caller<'c> {
    /// An account. For rate limits, the account is the part of the bucket's key before the first colon.
    Account(&'c str),
    App(AppId),
    /// The cluster itself.
    Cluster,
}

impl<'c> Caller<'c> {
    fn from_app(app: &'c AppRef) -> Caller<'c> {
        match app {
            AppRef::Uid(uid) => Caller::Account(uid.as_str()),
            AppRef::Id(id) => Caller::App(*id),
            AppRef::Operational => Caller::Cluster,
        }
    }

    fn from_items(items: &'c [CheckItem]) -> Caller<'c> {
        items.first().map_or(Caller::Cluster, |item| Caller::from_bucket_key(&item.key))
    }

    /// Returns the account that owns a bucket. The bucket's key is the account's name, or begins with that name and a
    /// colon.
    fn from_bucket_key(key: &'c str) -> Caller<'c> {
        Caller::Account(key.split(':').next().unwrap_or(key))
    }
}

fn size_of_message(message: &NewMessage) -> usize {
    FIXED_BYTES + message.size_estimate()
}

fn size_of_response(response: &Response) -> usize {
    response.bytes() + response.header_part_count() * PART_BYTES
}

impl Command {
    /// Returns whether the command may be applied on this kind of shard. The system shard holds the primary copy of the
    /// policies, the nodes, event types and operational endpoints. Data shards hold everything else.
    pub(crate) fn is_allowed_on_shard(&self, shard: ShardId) -> bool {
        match self {
            Command::Expire { .. }
            | Command::RunBackgroundBatch
            | Command::RaiseFormat(_)
            | Command::Reencrypt(_)
            | Command::ResumeAfterRestore(_) => true,
            Command::System(_) => shard.is_system(),
            Command::Webhook(command) => command.action.is_for_system_shard() == shard.is_system(),
            Command::Check(_)
            | Command::LegacyHold(_)
            | Command::EndLegacyHold(_)
            | Command::Refund(_)
            | Command::GiveBack(_)
            | Command::Reset(_)
            | Command::Ban(_)
            | Command::CopyPolicies(_)
            | Command::Begin(_)
            | Command::Complete(_)
            | Command::Abandon(_)
            | Command::AbandonAttempt(_)
            | Command::Extend(_)
            | Command::DeleteRecord(_)
            | Command::SettleRecord(_)
            | Command::RecordOutcomes(_)
            | Command::CopyOperationalEndpoints(_)
            | Command::Spend(_)
            | Command::Lease(_)
            | Command::Assign(_)
            | Command::AddCredits(_)
            | Command::RevokeCredits(_)
            | Command::SetDate(_)
            | Command::RecordRefusal(_)
            | Command::Hold(_)
            | Command::Decide(_)
            | Command::EndHold(_)
            | Command::Fence(_)
            | Command::ForgetOutcome(_)
            | Command::AnswerAhead(_) => !shard.is_system(),
        }
    }

    /// Returns whether a caller can use this command to add data. A node refuses such commands while its disk is nearly
    /// full. Commands that remove data, return tokens or finish an operation are always accepted, and so are those that
    /// nodes send on their own.
    pub fn may_add_data(&self) -> bool {
        match self {
            Command::Check(_)
            | Command::LegacyHold(_)
            | Command::Reset(_)
            | Command::Ban(_)
            | Command::Assign(_)
            | Command::AddCredits(_)
            | Command::RecordRefusal(_)
            | Command::Begin(_)
            | Command::Hold(_) | Command::Decide(_) | Command::Reencrypt(_) => true,
            Command::System(command) => {
                matches!(
                    command,
                    SystemCommand::PutPolicy { .. }
                        | SystemCommand::PutPolicyIf { .. }
                        | SystemCommand::PutGate { .. }
                        | SystemCommand::PutDomain { .. }
                )
            }
            Command::Webhook(command) => !command.action.is_removal(),
            Command::EndLegacyHold(_)
            | Command::Refund(_)
            | Command::GiveBack(_)
            | Command::Complete(_)
            | Command::Abandon(_)
            | Command::AbandonAttempt(_)
            | Command::Extend(_)
            | Command::DeleteRecord(_)
            | Command::SettleRecord(_)
            | Command::Expire { .. }
            | Command::RunBackgroundBatch
            | Command::RecordOutcomes(_)
            | Command::CopyPolicies(_)
            | Command::CopyOperationalEndpoints(_)
            | Command::RaiseFormat(_)
            | Command::ResumeAfterRestore(_)
            | Command::RevokeCredits(_)
            | Command::Lease(_)
            | Command::SetDate(_)
            | Command::EndHold(_)
            | Command::Fence(_)
            | Command::ForgetOutcome(_)
            // These record checks that were already admitted, so they must be logged even if the disk is nearly full.
            | Command::Spend(_)
            | Command::AnswerAhead(_) => false,
        }
    }

    pub fn caller(&self) -> Caller<'_> {
        match self {
            Command::Check(check) => Caller::from_items(&check.items),
            Command::LegacyHold(hold) => Caller::from_items(&hold.items),
            Command::Hold(hold) => Caller::from_items(&hold.items),
            Command::Decide(decide) => Caller::from_items(&decide.check.items),
            Command::RecordRefusal(refusal) => Caller::from_items(&refusal.items),
            Command::Lease(lease) => {
                lease.items.first().map_or(Caller::Cluster, |item| Caller::from_bucket_key(&item.key))
            }
            Command::Assign(assign) => {
                assign.changes.first().map_or(Caller::Cluster, |it| Caller::from_bucket_key(&it.key))
            }
            Command::Refund(refund) => Caller::from_bucket_key(&refund.key),
            Command::GiveBack(give_back) => Caller::from_bucket_key(&give_back.key),
            Command::AddCredits(add) => Caller::from_bucket_key(&add.key),
            Command::RevokeCredits(revoke) => Caller::from_bucket_key(&revoke.key),
            Command::Ban(ban) => Caller::from_bucket_key(&ban.key),
            Command::Reset(reset) => Caller::from_bucket_key(&reset.key),
            Command::Begin(begin) => Caller::Account(begin.account.as_str()),
            Command::Complete(complete) => Caller::Account(complete.account.as_str()),
            Command::Abandon(abandon) => Caller::Account(abandon.account.as_str()),
            Command::AbandonAttempt(abandon) => Caller::Account(abandon.account.as_str()),
            Command::Extend(extend) => Caller::Account(extend.account.as_str()),
            Command::DeleteRecord(delete) => Caller::Account(delete.account.as_str()),
            Command::SettleRecord(settle) => Caller::Account(settle.account.as_str()),
            Command::Webhook(command) => match &command.action {
                WebhookAction::CreateApp(create) => {
                    create.uid.as_ref().map_or(Caller::Cluster, |uid| Caller::Account(uid.as_str()))
                }
                WebhookAction::Receive(receive) => Caller::Account(receive.inbox.as_str()),
                other => other.app().map_or(Caller::Cluster, Caller::from_app),
            },
            Command::EndLegacyHold(_)
            | Command::CopyPolicies(_)
            | Command::Expire { .. }
            | Command::RunBackgroundBatch
            | Command::System(_)
            | Command::RecordOutcomes(_)
            | Command::CopyOperationalEndpoints(_)
            | Command::RaiseFormat(_)
            | Command::Reencrypt(_)
            | Command::Spend(_)
            | Command::ResumeAfterRestore(_)
            | Command::SetDate(_)
            | Command::EndHold(_)
            | Command::Fence(_)
            | Command::ForgetOutcome(_)
            | Command::AnswerAhead(_) => Caller::Cluster,
        }
    }

    /// Returns the application to which this command publishes webhook messages, if any.
    pub fn publish_target_app(&self) -> Option<AppRef> {
        match self {
            Command::Webhook(command) => match &command.action {
                WebhookAction::Publish(publish) => Some(publish.app.clone()),
                WebhookAction::PublishBatch(batch) => Some(batch.app.clone()),
                _ => None,
            },
            Command::Complete(CompleteCommand { account, publishing, .. })
            | Command::SettleRecord(SettleRecordCommand { account, publishing, .. })
                if !publishing.is_empty() =>
            {
                AppRef::parse(account.as_str()).ok()
            }
            _ => None,
        }
    }

    /// Estimates how many rows the command writes. For a command that publishes, this is an upper bound for an
    /// application with this many `endpoints`.
    pub fn rows_estimate(&self, endpoints: usize) -> usize {
        let fan_out = |messages: usize| messages * (ROWS_PER_MESSAGE + ROWS_PER_DELIVERY * endpoints);
        match self {
            Command::Webhook(command) if matches!(command.action, WebhookAction::Publish(_)) => fan_out(1),
            Command::Webhook(command) if let WebhookAction::PublishBatch(batch) = &command.action => {
                fan_out(batch.taken(endpoints))
            }
            Command::Webhook(command) if matches!(command.action, WebhookAction::Receive(_)) => {
                ROWS_PER_MESSAGE + ROWS_PER_DELIVERY + command.action.marker_row_count()
            }
            Command::Complete(CompleteCommand { publishing, .. })
            | Command::SettleRecord(SettleRecordCommand { publishing, .. }) => {
                DEFAULT_ROWS_ESTIMATE + fan_out(publishing.all_messages().count())
            }
            Command::RecordOutcomes(record) => record.outcomes.iter().map(DeliveryOutcome::rows_estimate).sum(),
            // Changing an endpoint may also publish an event to the operational endpoints.
            Command::Webhook(command)
                if matches!(command.action, WebhookAction::PutEndpoint(_) | WebhookAction::PatchEndpoint(_)) =>
            {
                DEFAULT_ROWS_ESTIMATE + OPERATIONAL_EVENT_ROWS
            }
            Command::Expire { limit, .. } => *limit as usize,
            Command::RunBackgroundBatch => BATCH_WORK_MAX,
            Command::Spend(spend) => spend.items.len(),
            Command::Assign(assign) => 2 * assign.changes.len(),
            Command::Reencrypt(reencrypt) => reencrypt.endpoints.len(),
            _ => DEFAULT_ROWS_ESTIMATE,
        }
    }

    /// Returns an upper bound on the encoded size in bytes. Frequent commands are estimated without encoding them.
    pub fn size_estimate(&self) -> usize {
        let items = |items: &[CheckItem]| {
            let plan = |item: &CheckItem| item.options.plan.name().map_or(0, str::len);
            items.iter().map(|item| FIXED_BYTES + item.policy.len() + item.key.len() + plan(item)).sum::<usize>()
        };
        let id = |request_id: &Option<String>| request_id.as_ref().map_or(0, String::len);
        FIXED_BYTES
            + match self {
                Command::Check(check) => items(&check.items) + id(&check.request_id),
                Command::LegacyHold(hold) => items(&hold.items) + id(&hold.request_id),
                Command::Hold(hold) => items(&hold.items) + id(&hold.request_id),
                Command::Decide(DecideCommand { check, holders, .. }) => {
                    items(&check.items) + id(&check.request_id) + 3 * holders.len()
                }
                Command::RecordRefusal(refusal) => items(&refusal.items),
                Command::Lease(lease) => {
                    let items = lease.items.iter().map(|item| FIXED_BYTES + item.policy.len() + item.key.len());
                    items.sum::<usize>() + lease.request_id.len()
                }
                Command::Spend(spend) => items(&spend.items),
                Command::Refund(refund) => refund.policy.len() + refund.key.len() + refund.request_id.len(),
                Command::Ban(ban) => ban.policy.len() + ban.key.len(),
                Command::Reset(reset) => reset.policy.len() + reset.key.len(),
                Command::GiveBack(give_back) => give_back.policy.len() + give_back.key.len(),
                Command::EndLegacyHold(_)
                | Command::Expire { .. }
                | Command::RunBackgroundBatch
                | Command::RaiseFormat(_)
                | Command::EndHold(_)
                | Command::Fence(_)
                | Command::ForgetOutcome(_)
                | Command::ResumeAfterRestore(_) => 0,
                Command::Begin(begin) => {
                    let id = match &begin.attempt {
                        AttemptId::Given(id) => id.len(),
                        AttemptId::Random(_) => 0,
                    };
                    begin.account.as_str().len() + begin.key.as_str().len() + begin.fingerprint.len() + id
                }
                Command::Complete(complete) => {
                    let names = complete.account.as_str().len() + complete.key.as_str().len();
                    let messages = complete.publishing.all_messages().map(size_of_message).sum::<usize>();
                    let event = complete.publishing.event.as_ref().map_or(0, |event| FIXED_BYTES + event.strings_len());
                    let response = match &complete.response {
                        StoredResponse::Plain(response) => size_of_response(response),
                        StoredResponse::Compressed(
                            Compressed::Lz4 { block, .. } | Compressed::Unhashed { block, .. },
                        ) => FIXED_BYTES + block.len(),
                    };
                    names + response + messages + event
                }
                Command::SettleRecord(settle) => {
                    let names = settle.account.as_str().len() + settle.key.as_str().len();
                    names
                        + size_of_response(&settle.response)
                        + settle.publishing.all_messages().map(size_of_message).sum::<usize>()
                }
                Command::Abandon(abandon) => abandon.account.as_str().len() + abandon.key.as_str().len(),
                Command::AbandonAttempt(abandon) => {
                    abandon.account.as_str().len() + abandon.key.as_str().len() + abandon.attempt_id.len()
                }
                Command::Extend(extend) => extend.account.as_str().len() + extend.key.as_str().len(),
                Command::DeleteRecord(delete) => delete.account.as_str().len() + delete.key.as_str().len(),
                Command::Webhook(command) => match command.action.messages() {
                    [] => codec::encode(self).len(),
                    messages => {
                        let request = command.request.as_ref();
                        let request = request.map_or(0, |request| request.scope.len() + request.key.as_str().len());
                        PUBLISH_BYTES + messages.iter().map(size_of_message).sum::<usize>() + request
                    }
                },
                Command::RecordOutcomes(record) => {
                    record.outcomes.iter().map(|outcome| OUTCOME_BYTES + outcome.size_estimate()).sum()
                }
                // These commands are rare and large, so encode them to get their exact size.
                Command::CopyPolicies(_)
                | Command::System(_)
                | Command::CopyOperationalEndpoints(_)
                | Command::Reencrypt(_)
                | Command::Assign(_)
                | Command::AddCredits(_)
                | Command::RevokeCredits(_)
                | Command::SetDate(_)
                | Command::AnswerAhead(_) => codec::encode(self).len(),
            }
    }
}
