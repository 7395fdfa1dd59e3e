//! Follows the frame boundaries in what an HTTP/2 server sends.

const HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
const RECEIPT_TYPE: u8 = 0xf1;
/// Length, type, flags and stream.
pub(super) const RECEIPT: [u8; HEADER_BYTES] = [0, 0, 0, RECEIPT_TYPE, 0, 0, 0, 0, 0];

#[derive(Default)]
pub(super) struct Frames {
    header: [u8; HEADER_BYTES],
    header_filled: usize,
    payload_left: usize,
    /// False before the first frame, which must be SETTINGS, and within a header block.
    may_be_followed: bool,
}

impl Frames {
    /// Takes the next bytes, and returns whether they have a receipt or a part of a response body.
    pub(super) fn pass(&mut self, mut bytes: &[u8]) -> bool {
        let mut is_progress = false;
        while let Some((byte, rest)) = bytes.split_first() {
            if self.payload_left > 0 {
                let skipped = self.payload_left.min(bytes.len());
                (self.payload_left, bytes) = (self.payload_left - skipped, &bytes[skipped..]);
                is_progress |= self.header[3] == DATA;
                continue;
            }
            (self.header[self.header_filled], bytes) = (*byte, rest);
            self.header_filled = (self.header_filled + 1) % HEADER_BYTES;
            if self.header_filled == 0 {
                let [high, middle, low, kind, flags, ..] = self.header;
                self.payload_left = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.may_be_followed = !matches!(kind, HEADERS | CONTINUATION) || flags & END_HEADERS != 0;
                is_progress |= kind == RECEIPT_TYPE;
            }
        }
        is_progress
    }

    pub(super) fn may_insert(&self) -> bool {
        self.may_be_followed && self.header_filled == 0 && self.payload_left == 0
    }
}
