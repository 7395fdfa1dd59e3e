//! What topics without order must do, batches over them, and consumer groups that share them.
//!
//! | Promise | Check |
//! |---|---|
//! | S4 a batch is stored whole or not at all | its ids are all new and get the next offsets of their queues, or are all known; one of which some are known is refused, with how many and the first, and stores nothing |
//! | it is stored once | the answer to a repeat has the first places, whichever entries stored them |
//! | only what has expired unconsumed is stored again | a new copy has the next number, and the copy before it is below its queue's minimum; from feature level 5 on, some reader had not consumed it, it was delayed, or a dead letter has expired since it was stored |
//! | a batch of which a part is stored again is stored whole | its messages that were consumed and have expired get the highest number of that part |
//! | queue offsets have no gap | a new place is the next offset of its queue, also within a batch |
//! | each consumer group gets everything | [`Deliveries`] of its own for each; in the end none was never given a message |
//! | P4 a message that is not acknowledged goes to the dead letters | [`Deliveries`]: when its attempts are used up, by the entry that ends its delivery, once |
//! | committed offsets and resets | see [`offsets`](super::offsets) |

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_state::{
    Answer, BatchPartlyStored, Command, ConsumerGroupId, ConsumerGroupResult, DeadLetterReason, DeadLettered,
    DeliveryEpoch, ExpireMessages, ResetId, ResetProgress, StoreBatch, StoredAt, TopicId, TopicResult,
};

use super::moved_letters::MovedLetters;
use super::offsets::Offsets;
use super::{Deliveries, Place, Stored, copy_number, name_of};
use crate::names::{Book, Reader};

/// A message of a topic, by the name that the judge has for it.
pub type MessageOf = (Book, String);

#[derive(Default)]
pub struct Accounts {
    books: BTreeMap<TopicId, Book>,
    readers: BTreeMap<ConsumerGroupId, Reader>,
    /// The copies of each message with their numbers, oldest first.
    stored: BTreeMap<MessageOf, Vec<(usize, Stored)>>,
    queues: BTreeMap<(Book, QueueId), Vec<Kept>>,
    mins: BTreeMap<(Book, QueueId), QueueOffset>,
    /// From feature level 5 on.
    pub(super) records_ends: bool,
    /// Of the others, the leader does not know that they have no readers in other broker groups.
    pub(super) stamped: BTreeSet<Book>,
    /// Who has received from a book or was reset in it.
    subscribed: BTreeSet<(ConsumerGroupId, Book)>,
    /// Expired places for which the state has recorded that every reader had consumed them.
    consumed: BTreeSet<(Book, Place)>,
    /// The leader cannot tell whether an older message had ended as one of those letters.
    letters_expired_at: Option<UnixMillis>,
    deliveries: BTreeMap<(Reader, Book), Deliveries>,
    /// In the order of the dead-letter queue of each group.
    letters: BTreeMap<Reader, Vec<(Place, DeadLetterReason)>>,
    moved_letters: MovedLetters,
    offsets: Offsets,
    resets: Vec<ResetOf>,
    /// A reset that comes again moves nothing.
    reset_ids: BTreeSet<(Reader, ResetId)>,
    counts: Counts,
}

/// How often something happened in the log.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    pub batches: u64,
    pub batch_repeats: u64,
    pub partly_known: u64,
    pub exhausted: u64,
    pub redriven: u64,
    pub resets: u64,
    pub repeated_resets: u64,
}

/// A message in its queue.
#[derive(Debug, Clone)]
pub struct Kept {
    pub id: String,
    pub stored_at: UnixMillis,
    pub index: u64,
}

/// A reset as it was applied.
#[derive(Debug, Clone)]
pub struct ResetOf {
    pub index: u64,
    pub reader: Reader,
    pub queues: Vec<(QueueId, QueueOffset)>,
}

impl Accounts {
    /// Of the latest copy.
    pub fn place(&self, of: &MessageOf) -> Option<Stored> {
        self.copies(of).next_back()
    }

    /// The copy that is at this place.
    pub fn copy_at(&self, of: &MessageOf, place: Place) -> Option<Stored> {
        self.copies(of).find(|copy| copy.place == place)
    }

    /// Whether the original has expired, so that it may be stored again.
    pub fn has_expired(&self, of: &MessageOf) -> bool {
        self.copies(of).next().is_some_and(|first| self.is_lost(of.0, first.place))
    }

    /// The window does not have the place of a delayed message, so the leader may not know that it was consumed.
    fn is_lost(&self, book: Book, place: Place) -> bool {
        let stored_at = self.queue(book, place.0).get(place.1.get() as usize).map(|kept| kept.stored_at);
        place.1 < self.min(book, place.0)
            && (book == Book::Reminders
                || stored_at <= self.letters_expired_at
                || !self.consumed.contains(&(book, place)))
    }

    /// Whether the book has a reader, and each one has consumed the message.
    fn is_consumed_by_all(&self, book: Book, place: Place) -> bool {
        let readers = self.subscribed.iter().filter(|(_, of)| *of == book);
        let readers = readers.filter_map(|(group, _)| self.readers.get(group));
        let mut verdicts = Vec::from_iter(readers.map(|reader| self.is_consumed(*reader, book, place)));
        if book == Reader::OFFSETS_IN {
            verdicts.push(self.offsets.now(place.0).is_some_and(|at| at > place.1));
        }
        !verdicts.is_empty() && verdicts.into_iter().all(|is_consumed| is_consumed)
    }

    fn copies(&self, of: &MessageOf) -> impl DoubleEndedIterator<Item = Stored> {
        self.stored.get(of).into_iter().flatten().map(|(_, copy)| *copy)
    }

    fn copy(&self, of: &MessageOf, number: usize) -> Option<Stored> {
        self.stored.get(of)?.iter().find(|(own, _)| *own == number).map(|(_, copy)| *copy)
    }

    fn next_number(&self, of: &MessageOf) -> usize {
        (0..).take_while(|number| self.copy(of, *number).is_some()).count()
    }

    /// Whether the latest copy has expired, consumed or not.
    fn has_left_queue(&self, of: &MessageOf) -> bool {
        self.place(of).is_some_and(|last| last.place.1 < self.min(of.0, last.place.0))
    }

    /// Whether the message is new, or its latest copy has expired.
    fn may_be_stored(&self, of: &MessageOf) -> bool {
        self.place(of).is_none_or(|last| self.is_lost(of.0, last.place))
    }

    pub fn queue(&self, book: Book, queue: QueueId) -> &[Kept] {
        self.queues.get(&(book, queue)).map_or(&[], Vec::as_slice)
    }

    /// Where a queue begins: what is below expired.
    pub fn min(&self, book: Book, queue: QueueId) -> QueueOffset {
        self.mins.get(&(book, queue)).copied().unwrap_or_default()
    }

    pub fn offsets(&self) -> &Offsets {
        &self.offsets
    }

    pub fn offsets_mut(&mut self) -> &mut Offsets {
        &mut self.offsets
    }

    pub fn resets(&self) -> &[ResetOf] {
        &self.resets
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    pub fn letters(&self, reader: Reader) -> &[(Place, DeadLetterReason)] {
        self.letters.get(&reader).map_or(&[], Vec::as_slice)
    }

    pub fn is_consumed(&self, reader: Reader, book: Book, place: Place) -> bool {
        self.deliveries(reader, book).is_some_and(|of| of.is_consumed(place))
    }

    /// Whether this is the delivery that may end the message.
    pub fn is_in_force(&self, reader: Reader, book: Book, place: Place, epoch: DeliveryEpoch) -> bool {
        self.deliveries(reader, book).is_some_and(|of| of.is_in_force(place, epoch))
    }

    pub fn deliveries(&self, reader: Reader, book: Book) -> Option<&Deliveries> {
        self.deliveries.get(&(reader, book))
    }

    pub fn is_granted(&self, reader: Reader, book: Book, place: Place, epoch: DeliveryEpoch) -> bool {
        self.deliveries(reader, book).is_some_and(|of| of.is_granted(place, epoch))
    }

    /// The first message that a group which reads the book has not done with.
    pub fn first_open(&self, reader: Reader, book: Book) -> Option<(QueueId, QueueOffset, String)> {
        self.find(book, |place| self.deliveries(reader, book).is_none_or(|of| !of.is_consumed(place)))
    }

    /// The first message that a group which reads the book was never given.
    pub fn first_never_given(&self, reader: Reader, book: Book) -> Option<(QueueId, QueueOffset, String)> {
        self.find(book, |place| self.deliveries(reader, book).is_none_or(|of| !of.was_delivered(place)))
    }

    fn find(&self, book: Book, is_it: impl Fn(Place) -> bool) -> Option<(QueueId, QueueOffset, String)> {
        let queues = self.queues.iter().filter(|((of, _), _)| *of == book);
        let mut all = queues.flat_map(|((_, queue), kept)| {
            (0u64..).zip(kept).map(move |(offset, kept)| (*queue, QueueOffset(offset), kept))
        });
        all.find(|(queue, offset, _)| is_it((*queue, *offset)))
            .map(|(queue, offset, kept)| (queue, offset, kept.id.clone()))
    }

    /// Takes in an entry about the books; `None` if it is about something else.
    pub fn apply(
        &mut self,
        index: u64,
        now: UnixMillis,
        command: &Command,
        answer: &Answer,
    ) -> Option<Result<(), String>> {
        let at = (index, now);
        match (command, answer) {
            (Command::CreateTopic(create), Answer::Topic(TopicResult { id, .. })) => {
                self.books.insert(*id, Book::ALL.into_iter().find(|book| book.topic() == create.name)?);
                Some(Ok(()))
            }
            (
                Command::CreateConsumerGroup(create) | Command::AutoCreateConsumerGroup(create),
                Answer::ConsumerGroup(ConsumerGroupResult { id, .. }),
            ) => {
                let reader = Reader::ALL.into_iter().find(|reader| reader.group() == create.name)?;
                self.readers.insert(*id, reader);
                for book in Book::ALL {
                    let fresh = || Deliveries::up_to(create.settings.attempts_max);
                    let of = self.deliveries.entry((reader, book)).or_insert_with(fresh);
                    let mins = self.mins.iter().filter(|((of, _), _)| *of == book);
                    mins.for_each(|((_, queue), min)| of.expire(*queue, *min));
                }
                Some(Ok(()))
            }
            (Command::AppendMessages(append), Answer::Stored(places)) => {
                let book = *self.books.get(&append.topic)?;
                let ids =
                    append.messages.iter().map(|message| ((book, name_of(message)), copy_number(message)));
                Some(named(index, self.append(index, ids.collect(), None, places)))
            }
            (Command::StoreBatch(batch), answer) => {
                self.books.get(&batch.topics.first()?.topic)?;
                Some(named(index, self.batch(index, batch, answer)))
            }
            (Command::LeaseMessages(lease), Answer::Leased(granted)) => {
                let book = *self.books.get(&lease.topic)?;
                self.subscribed.insert((lease.consumer_group, book));
                Some(self.with(lease.consumer_group, book, |of, queues| {
                    for grant in granted {
                        of.grant(at, end_of(queues, book, grant.queue), grant, lease.invisible_ms)?;
                    }
                    lease.parts.iter().try_for_each(|part| {
                        of.nothing_is_passed_over(index, end_of(queues, book, part.queue), part)
                    })
                }))
            }
            (Command::AckMessages(acks), Answer::Acked(outcomes)) => {
                let book = *self.books.get(&acks.topic)?;
                Some(self.with(acks.consumer_group, book, |of, _| of.acks(index, acks, outcomes)))
            }
            (
                Command::ChangeInvisible(change)
                | Command::DetachLease(change)
                | Command::SuspendDelivery(change),
                Answer::Changed(outcome),
            ) => {
                let book = *self.books.get(&change.topic)?;
                let suspends = matches!(command, Command::SuspendDelivery(_));
                let check = |of: &mut Deliveries, _: &_| of.change(at, change, suspends, *outcome);
                Some(self.with(change.consumer_group, book, check))
            }
            (Command::DeadLetter(letters), Answer::DeadLettered(DeadLettered { outcomes, .. })) => {
                let book = *self.books.get(&letters.topic)?;
                let mut more = Vec::new();
                let result = self.with(letters.consumer_group, book, |of, _| {
                    let before = of.letters().len();
                    of.give_up(at, letters, outcomes)?;
                    more.extend(of.letters()[before..].iter().map(|letter| (letter.place, letter.reason)));
                    Ok(())
                });
                let exhausted = more.iter().filter(|(_, of)| *of == DeadLetterReason::AttemptsExhausted);
                self.counts.exhausted += exhausted.count() as u64;
                if let Some(reader) = self.readers.get(&letters.consumer_group) {
                    self.letters.entry(*reader).or_default().extend(more);
                }
                Some(result)
            }
            (Command::SendBack(command), Answer::SentBack(outcome)) => {
                let reader = *self.readers.get(&command.consumer_group)?;
                let moved =
                    self.moved_letters.apply(self.letters.entry(reader).or_default(), command, *outcome);
                let result = moved.and_then(|from| match from.filter(|_| reader == Reader::Ledger) {
                    Some(from) => {
                        self.with(command.consumer_group, Reader::LETTERS_OF, |of, _| of.move_letter(from))
                    }
                    None => Ok(()),
                });
                Some(named(index, result))
            }
            (Command::RedriveDeadLetters(redrive), Answer::Redriven(outcomes)) => {
                let (mut redriven, needs_original) = (0, !self.records_ends);
                self.readers.get(&redrive.consumer_group)?;
                let result = self.with(redrive.consumer_group, Reader::LETTERS_OF, |of, _| {
                    redriven = of.redrive(index, &redrive.letters, outcomes, needs_original)?;
                    Ok(())
                });
                self.counts.redriven += redriven;
                Some(result)
            }
            (
                Command::CommitOffset(commit) | Command::SetOffset(ledgermq_state::SetOffset { commit, .. }),
                answer,
            ) => {
                let version =
                    if let Command::SetOffset(set) = command { Some(set.version.get()) } else { None };
                self.books.get(&commit.topic).filter(|book| **book == Reader::OFFSETS_IN)?;
                let min = self.min(Reader::OFFSETS_IN, commit.queue);
                let end = end_of(&self.queues, Reader::OFFSETS_IN, commit.queue);
                Some(named(index, self.offsets.commit(index, (commit, version), (min, end), answer)))
            }
            (Command::ResetProgress(reset), Answer::OffsetsSet(queues)) => {
                let book = *self.books.get(&reset.topic)?;
                self.subscribed.insert((reset.consumer_group, book));
                Some(named(index, self.reset(index, book, reset, *queues)))
            }
            (Command::ExpireMessages(expire), Answer::Expired(_)) => {
                let book = *self.books.get(&expire.topic)?;
                Some(named(index, self.expire(index, book, expire)))
            }
            _ => None,
        }
    }

    /// A dead-letter queue lost its oldest letters.
    pub(super) fn letters_expire(&mut self, min: u64, now: UnixMillis) {
        self.letters_expired_at = Some(now);
        self.deliveries.values_mut().for_each(|of| of.letters_expire(min));
    }

    fn expire(&mut self, index: u64, book: Book, expire: &ExpireMessages) -> Result<(), String> {
        for (queue, min) in &expire.queues {
            let kept = self.queues.get(&(book, *queue)).map_or(&[][..], Vec::as_slice);
            let before = self.min(book, *queue);
            let min = QueueOffset((*min).min(kept.len() as u64)).max(before);
            let gone = kept.get(before.get() as usize..min.get() as usize).unwrap_or_default();
            if let Some(young) = gone.iter().find(|kept| kept.stored_at >= expire.stored_before) {
                return Err(format!("{} expires, and is not that old: {expire:?}", young.id));
            }
            for place in (before.get()..min.get()).map(|offset| (*queue, QueueOffset(offset))) {
                if self.records_ends && self.stamped.contains(&book) && self.is_consumed_by_all(book, place) {
                    self.consumed.insert((book, place));
                }
            }
            self.mins.insert((book, *queue), min);
            for ((_, of), deliveries) in &mut self.deliveries {
                if *of == book {
                    deliveries.expire(*queue, min);
                }
            }
            if book == Reader::OFFSETS_IN {
                self.offsets.expire(index, *queue, min);
            }
        }
        Ok(())
    }

    fn with(
        &mut self,
        group: ConsumerGroupId,
        book: Book,
        check: impl FnOnce(&mut Deliveries, &BTreeMap<(Book, QueueId), Vec<Kept>>) -> Result<(), String>,
    ) -> Result<(), String> {
        let reader = self.readers.get(&group).ok_or_else(|| format!("nobody made group {group}"))?;
        let of = self.deliveries.entry((*reader, book)).or_default();
        check(of, &self.queues)
    }

    fn batch(&mut self, index: u64, batch: &StoreBatch, answer: &Answer) -> Result<(), String> {
        let mut ids = Vec::new();
        for (topic, message) in &batch.messages {
            let book =
                self.books.get(topic).ok_or_else(|| format!("a batch to {topic}, which is no book"))?;
            ids.push(((*book, name_of(message)), copy_number(message)));
        }
        let known: Vec<usize> = ids
            .iter()
            .enumerate()
            .filter(|(_, (of, number))| self.copy(of, *number).is_some())
            .map(|(at, _)| at)
            .collect();
        match answer {
            Answer::Stored(places) if known.is_empty() || known.len() == ids.len() => {
                self.counts.batches += u64::from(ids.len() > 1);
                self.counts.batch_repeats += u64::from(!known.is_empty());
                let lost = ids.iter().filter(|(of, number)| *number > 0 && self.may_be_stored(of));
                let number_of_batch = lost.map(|(_, number)| *number).max();
                self.append(index, ids, number_of_batch, places)
            }
            Answer::BatchPartlyStored(BatchPartlyStored { stored, first })
                if known.len() < ids.len()
                    && known.len() == *stored as usize
                    && known.first() == Some(&(*first as usize)) =>
            {
                self.counts.partly_known += 1;
                Ok(())
            }
            answer => Err(format!(
                "a batch of {} messages, of which {known:?} were stored, was answered by {answer:?}",
                ids.len()
            )),
        }
    }

    /// `number_of_batch` is set if these are an atomic batch that must be stored again.
    fn append(
        &mut self,
        index: u64,
        ids: Vec<(MessageOf, usize)>,
        number_of_batch: Option<usize>,
        places: &[StoredAt],
    ) -> Result<(), String> {
        if ids.len() != places.len() {
            return Err(format!("{} messages, {} answers", ids.len(), places.len()));
        }
        for ((of, number), at) in ids.into_iter().zip(places) {
            let place = (at.queue, at.offset);
            let first = self.copy(&of, number);
            let is_right = match first {
                Some(first) => at.repeated && first.place == place,
                None => {
                    let is_due = number == self.next_number(&of) && self.may_be_stored(&of);
                    let completes_batch = number_of_batch == Some(number) && self.has_left_queue(&of);
                    (is_due || completes_batch)
                        && !at.repeated
                        && at.offset == end_of(&self.queues, of.0, at.queue)
                }
            };
            if !is_right {
                return Err(format!(
                    "{of:?} ({first:?}) is stored as {at:?}, the queue continues at {}",
                    end_of(&self.queues, of.0, at.queue)
                ));
            }
            if first.is_none() {
                let kept = Kept { id: of.1.clone(), stored_at: at.stored_at, index };
                self.queues.entry((of.0, at.queue)).or_default().push(kept);
                self.stored.entry(of).or_default().push((number, Stored { place, index }));
            }
        }
        Ok(())
    }

    /// A message that was stored and not visible gets the next place of its queue. `at`: what the log says of
    /// its place, where it does.
    pub(super) fn appear(
        &mut self,
        (index, now): (u64, UnixMillis),
        of: MessageOf,
        queue: QueueId,
        at: Option<Place>,
    ) -> Result<(), String> {
        let place = (queue, end_of(&self.queues, of.0, queue));
        if at.is_some_and(|at| at != place) || !self.may_be_stored(&of) {
            return Err(format!("entry {index}: {of:?} appears at {at:?}, the queue continues at {place:?}"));
        }
        let kept = Kept { id: of.1.clone(), stored_at: now, index };
        self.queues.entry((of.0, queue)).or_default().push(kept);
        let number = self.next_number(&of);
        self.stored.entry(of).or_default().push((number, Stored { place, index }));
        Ok(())
    }

    fn reset(&mut self, index: u64, book: Book, reset: &ResetProgress, answer: u32) -> Result<(), String> {
        let reader = *self
            .readers
            .get(&reset.consumer_group)
            .ok_or_else(|| format!("nobody made group {}", reset.consumer_group))?;
        if reset.queues.len() != answer as usize {
            return Err(format!("{answer} of {:?} were reset", reset.queues));
        }
        if !self.reset_ids.insert((reader, reset.id)) {
            self.counts.repeated_resets += 1;
            return Ok(());
        }
        for (queue, offset) in &reset.queues {
            let end = end_of(&self.queues, book, *queue);
            let next = (*offset).clamp(self.min(book, *queue), end);
            self.deliveries.entry((reader, book)).or_default().reset(*queue, next, end);
            if reader == Reader::Archive {
                self.offsets.reset(index, *queue, next);
            }
        }
        self.counts.resets += 1;
        self.resets.push(ResetOf { index, reader, queues: reset.queues.clone() });
        Ok(())
    }
}

fn named(index: u64, result: Result<(), String>) -> Result<(), String> {
    result.map_err(|what| format!("entry {index}: {what}"))
}

fn end_of(queues: &BTreeMap<(Book, QueueId), Vec<Kept>>, book: Book, queue: QueueId) -> QueueOffset {
    QueueOffset(queues.get(&(book, queue)).map_or(0, Vec::len) as u64)
}
