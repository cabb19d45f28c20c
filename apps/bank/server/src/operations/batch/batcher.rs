//! Queues commands for their unit's next batch.

use dujiang_sdk::{
    Batch, BatchPlan, Batcher, BoundStatement, Failure, FencedConnection, Incoming, Message,
    RelayToken, Reply, UnitContext, conflict_key,
};

use super::cache::AccountCache;
use super::command::{Command, Outcome};
use super::execution::execute;
use super::holds::HoldCommand;
use super::reads::read;
use super::reversals::ReversalCommand;
use super::writes::Writes;
use crate::engine::instruction::{InstructionResult, PostingInstruction};
use crate::policy::principal::Principal;

/// The number of batches that can be in flight per unit. One batch can execute while two others wait for the
/// acknowledgement of a standby in another region.
const LANES: usize = 3;

/// Submits commands to their unit's batches, which authorize and execute many commands in one transaction. Every result
/// is durable when it is returned.
pub(crate) struct PostingBatcher(Batcher<Handler>);

impl Default for PostingBatcher {
    fn default() -> Self {
        Self(Batcher::new(Handler::default(), LANES))
    }
}

impl PostingBatcher {
    /// Authorizes and executes a cash movement, transfer or interbank payment in the unit's next batch, and returns its
    /// result after the batch has committed.
    pub(crate) async fn post(
        &self,
        unit: &UnitContext,
        principal: &Principal,
        instruction: PostingInstruction,
    ) -> Result<InstructionResult, Failure> {
        let command = Command::Post(principal.clone(), instruction);
        posted(self.0.submit(unit, command).await)
    }

    /// Like [`Self::post`], with one result per instruction, in order.
    pub(crate) async fn post_all(
        &self,
        unit: &UnitContext,
        principal: &Principal,
        instructions: Vec<PostingInstruction>,
    ) -> Vec<Result<InstructionResult, Failure>> {
        let commands = instructions
            .into_iter()
            .map(|instruction| Command::Post(principal.clone(), instruction))
            .collect();
        let outcomes = self.0.submit_all(unit, commands).await;

        outcomes.into_iter().map(posted).collect()
    }

    /// Submits a command that places, captures or releases a hold (a reservation of funds) to the unit's next batch,
    /// and returns the HTTP reply.
    pub(crate) async fn hold(
        &self,
        unit: &UnitContext,
        principal: &Principal,
        hold: HoldCommand,
    ) -> Result<Reply, Failure> {
        let command = Command::Hold(principal.clone(), hold);
        match self.0.submit(unit, command).await? {
            Outcome::Replied(reply) => Ok(reply),
            _ => Err(mismatch()),
        }
    }

    /// Reverses or recalls a posting in a batch. Returns `None` if the reversal needs its own transaction; nothing has
    /// changed in that case.
    pub(crate) async fn reverse(
        &self,
        unit: &UnitContext,
        principal: &Principal,
        reversal: ReversalCommand,
    ) -> Result<Option<Reply>, Failure> {
        let command = Command::Reverse(principal.clone(), reversal);
        match self.0.submit(unit, command).await? {
            Outcome::Replied(reply) => Ok(Some(reply)),
            Outcome::Declined => Ok(None),
            _ => Err(mismatch()),
        }
    }

    /// Applies credit and recall messages from another unit in a batch. Returns one flag per message: true if applied,
    /// false if the message must be delivered in its own transaction.
    pub(crate) async fn receive(
        &self,
        unit: &UnitContext,
        messages: Vec<Incoming>,
    ) -> Result<Vec<bool>, Failure> {
        let commands = messages
            .into_iter()
            .map(|incoming| Command::receiving(unit.unit(), incoming))
            .collect();
        self.apply(unit, commands).await
    }

    /// Refunds the payers of recalls that another unit has applied, in a batch. Returns one flag per message: true if
    /// refunded, false if the message must be settled in its own transaction.
    pub(crate) async fn settle(
        &self,
        unit: &UnitContext,
        messages: &[Message],
        relay: RelayToken,
    ) -> Result<Vec<bool>, Failure> {
        let commands = messages
            .iter()
            .map(|message| Command::settling(message, relay))
            .collect();
        self.apply(unit, commands).await
    }

    async fn apply(
        &self,
        unit: &UnitContext,
        commands: Vec<Option<Command>>,
    ) -> Result<Vec<bool>, Failure> {
        let submitted: Vec<bool> = commands.iter().map(Option::is_some).collect();
        let commands = commands.into_iter().flatten().collect();
        let mut outcomes = self.0.submit_all(unit, commands).await.into_iter();

        let is_applied = |is_submitted: bool| {
            let outcome = if is_submitted { outcomes.next() } else { None };
            match outcome {
                Some(Ok(Outcome::Applied)) => Ok(true),
                None | Some(Ok(_) | Err(Failure::Internal { .. })) => Ok(false),
                Some(Err(failure)) => Err(failure),
            }
        };
        submitted.into_iter().map(is_applied).collect()
    }
}

fn posted(outcome: Result<Outcome, Failure>) -> Result<InstructionResult, Failure> {
    match outcome? {
        Outcome::Posted(result) => Ok(result),
        _ => Err(mismatch()),
    }
}

fn mismatch() -> Failure {
    Failure::Unknown {
        reason: "the batch returned the outcome of another kind of command",
        source: None,
    }
}

#[derive(Default)]
struct Handler {
    cache: AccountCache,
}

impl Batch for Handler {
    type Request = Command;
    type Response = Outcome;
    type Writes = Writes;
    const CAN_BE_OPTIMISTIC: bool = true;

    fn conflict_keys(command: &Command, emit: &mut dyn FnMut(u64)) {
        if let Some(key) = command.key() {
            emit(conflict_key(key.as_str()));
        }
        command.for_each_account(|account| emit(conflict_key(account)));
    }

    async fn decide(
        &self,
        connection: FencedConnection<'_>,
        commands: &[&Command],
    ) -> Result<BatchPlan<Self>, Failure> {
        let (tx, reads) = Box::pin(read(connection, &self.cache, commands)).await?;
        let is_converted = reads.writer.is_converted();
        let (responses, mut writes) = execute(connection, reads, commands)?;

        // The relay of an earlier release does not know parcels.
        if is_converted {
            writes.outbox.attach_in_parcels(&tx);
        } else {
            writes.outbox.attach(&tx);
        }

        Ok(BatchPlan {
            tx,
            responses,
            writes,
        })
    }

    fn statements(writes: &Writes) -> Vec<BoundStatement<'_>> {
        writes.statements()
    }

    fn committed(&self, writes: Writes) {
        self.cache.put(writes.origin, writes.paid_accounts);
    }
}
