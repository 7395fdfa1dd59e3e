//! Proposes commands, after the checks that every proposal must pass.

use bytes::Bytes;
use ledgermq_common::PhysicalOffset;
use ledgermq_common::limits::COMMAND_BYTES_MAX;
use ledgermq_edge::request::{CallContext, Code, NotExecuted, Refused};
use ledgermq_raft_store::ProposeError;
use ledgermq_state::{Answer, Proposal, Refusal, ReleaseLog, ResultOf, Typed};

use super::append_room::Permit;
use super::bucket::misses;
use super::errors::Ended;
use super::{Kernel, fence};

/// The outer error means that the command may not have been applied, and the inner one that apply rejected it.
pub(crate) type Outcome<T> = Result<Result<T, Refusal>, Ended>;

/// The one place at which a result can have the wrong type.
pub(crate) fn read_result<T>(result: &ResultOf<T>, answer: Answer) -> Outcome<T> {
    let mismatch =
        || Refused::new(Code::InternalServerError, "a command returned the result of another command");
    result.read(answer).ok_or_else(|| mismatch().into())
}

impl Kernel {
    /// Proposes a command that the leader's clock has stamped, and returns its result, or why apply rejected it. A
    /// command that needs a higher feature level than the group has is rejected before it reaches the log.
    pub(crate) async fn propose<T>(&self, proposal: Proposal<T>) -> Outcome<T> {
        self.check_room_for_little()?;
        read_result(&proposal.result, self.commit(proposal.encoded).await?)
    }

    /// For what makes room on a full disk: it has the last of it nearly to itself.
    pub(crate) async fn propose_on_full_disk<T>(&self, proposal: Proposal<T>) -> Outcome<T> {
        read_result(&proposal.result, self.commit(proposal.encoded).await?)
    }

    /// For a command of any kind.
    pub(crate) async fn propose_encoded(&self, command: Bytes) -> Result<Answer, Ended> {
        self.check_room_for_little()?;
        self.commit(command).await
    }

    async fn commit(&self, command: Bytes) -> Result<Answer, Ended> {
        self.check_undamaged()?;
        if misses::any() {
            return Err(Refused::new(
                Code::InternalServerError,
                "evicted messages are being downloaded; retry",
            )
            .into());
        }
        if !self.knows_time() {
            return Err(NotExecuted::Withheld {
                reason: "its leader has not compared its clock yet".to_owned(),
            }
            .into());
        }
        self.check_feature_level(&command)?;
        self.check_room_for_the_last()?;
        self.group.propose(fence::fenced(command)).await.map_err(|error| self.ended(error))
    }

    /// A damaged state may have missed entries, so nothing that was read from it may be proposed or returned. The
    /// edge retries the request, of which a part may have been committed.
    pub(crate) fn check_undamaged(&self) -> Result<(), NotExecuted> {
        self.state
            .damage()
            .map_or(Ok(()), |damage| Err(NotExecuted::OutcomeUnknown { detail: damage.to_owned() }))
    }

    fn ended(&self, error: ProposeError) -> Ended {
        match error {
            ProposeError::NotLeader { leader } => NotExecuted::NotLeader { leader, term: self.term() }.into(),
            ProposeError::OutcomeUnknown => {
                NotExecuted::OutcomeUnknown { detail: ProposeError::OutcomeUnknown.to_string() }.into()
            }
            ProposeError::Overloaded => {
                NotExecuted::Overloaded { limit: "the limit on proposals in flight".to_owned() }.into()
            }
            ProposeError::TooLarge { .. } => Refused::new(Code::PayloadTooLarge, error.to_string()).into(),
            ProposeError::Stopped => NotExecuted::Stopping.into(),
        }
    }
}

/// What keeps a command of messages from being proposed at all; else its room, to be held until it
/// is answered.
pub(crate) async fn enter_log<'a>(
    kernel: &'a Kernel,
    command_bytes: usize,
    context: &CallContext,
) -> Result<Permit<'a>, Ended> {
    if command_bytes > COMMAND_BYTES_MAX {
        return Err(Refused::new(
            Code::PayloadTooLarge,
            format!("the messages take {command_bytes} bytes in the log; the limit is {COMMAND_BYTES_MAX}"),
        )
        .into());
    }
    kernel.check_room_for_messages()?;
    let room = kernel.append_room.enter(command_bytes, context.deadline).await?;
    // Those who stood in the line would otherwise take what is left for the others.
    kernel.check_room_for_messages()?;
    if context.remaining().is_zero() {
        return Err(NotExecuted::DeadlinePassed.into());
    }
    Ok(room)
}

impl Kernel {
    /// Appends an entry that changes nothing, at any feature level.
    pub(crate) async fn propose_nothing(&self) -> Result<(), Ended> {
        let command = Typed::ReleaseLog(ReleaseLog { below: PhysicalOffset(0) });
        Ok(self.propose_on_full_disk(command.encode(self.now())).await?.map(drop)?)
    }
}
