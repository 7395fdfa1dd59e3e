//! Commands of dead letters: messages a consumer group gives up, and their way back.
//!
//! `DeadLetter` ends deliveries and puts their messages into the group's dead-letter queue, both or
//! neither. The body is not copied: what goes into the log is a [`DeadLetterRecord`].
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | consumer group |
//! | 4 | topic |
//! | … | list of letters: queue u32, offset u64, epoch u64, then the dead-letter record |

use bytes::{BufMut, BytesMut};
use ledgermq_common::{QueueId, QueueOffset};

use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::header::HEADER_BYTES;
use crate::encoding::wire::{FieldReader, MalformedField, put_count};
use crate::message::reference::{DeadLetterRecord, RECORD_FIXED_BYTES};
use crate::names::{ConsumerGroupId, DeliveryEpoch, TopicId};

/// Consumer group, topic, count of letters.
const LETTERS_AT: usize = HEADER_BYTES + 12;
const LETTER_HEAD_BYTES: usize = 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub letters: Vec<Letter>,
}

/// One delivery that is given up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Letter {
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub epoch: DeliveryEpoch,
    pub record: DeadLetterRecord,
}

/// Gives dead letters to their consumer group again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedriveDeadLetters {
    pub consumer_group: ConsumerGroupId,
    pub letters: Vec<RedrivenLetter>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedrivenLetter {
    /// In the dead-letter queue.
    pub letter: QueueOffset,
    pub topic: TopicId,
    pub queue: QueueId,
    pub offset: QueueOffset,
}

impl DeadLetter {
    /// The letters, each with the position of its record in the command.
    pub fn positioned(&self) -> impl Iterator<Item = (&Letter, u64)> {
        let mut next = LETTERS_AT;
        self.letters.iter().map(move |letter| {
            let record_at = next + LETTER_HEAD_BYTES;
            next = record_at + letter.record.encoded_bytes();
            (letter, record_at as u64)
        })
    }
}

impl Encoded for DeadLetter {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.consumer_group.get());
        out.put_u32_le(self.topic.get());
        put_count(out, self.letters.len());
        for (letter, record_at) in self.positioned() {
            out.put_u32_le(letter.queue.get());
            out.put_u64_le(letter.offset.get());
            out.put_u64_le(letter.epoch.get());
            assert_eq!(out.len() as u64, record_at, "record position");
            letter.record.put(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        Ok(Self {
            consumer_group: ConsumerGroupId(reader.u32("consumer group")?),
            topic: TopicId(reader.u32("topic")?),
            letters: reader.list(LETTER_HEAD_BYTES + RECORD_FIXED_BYTES, "letters", |reader| {
                Ok(Letter {
                    queue: QueueId(reader.u32("queue")?),
                    offset: QueueOffset(reader.u64("offset")?),
                    epoch: DeliveryEpoch(reader.u64("epoch")?),
                    record: DeadLetterRecord::read(reader)?,
                })
            })?,
        })
    }
}
encoded_fields!(RedriveDeadLetters { consumer_group, letters });
encoded_fields!(RedrivenLetter { letter, topic, queue, offset });
