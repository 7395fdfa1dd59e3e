use futures_util::{FutureExt as _, stream};
use ledgermq_proto::framing::{Deframer, framed};
use ledgermq_proto::raft::{Entry, EntryId};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::*;

fn request(sizes: &[usize]) -> AppendRequest {
    let entry = |(index, size): (u8, &usize)| Entry {
        id: Some(EntryId { term: 3, index: index.into() }),
        kind: 1,
        payload: vec![index; *size].into(),
        payload_at: 1 << 40,
    };
    AppendRequest {
        previous: Some(EntryId { term: 2, index: 300 }),
        entries: (1..).zip(sizes).map(entry).collect(),
        previous_chain: Some(0x0102_0304_0506_0708),
        ..AppendRequest::default()
    }
}

fn mixed_requests() -> Vec<AppendRequest> {
    const LARGE: usize = SHARED_BYTES_MIN;
    let sizes: [&[usize]; 6] = [&[], &[0, 1], &[LARGE], &[LARGE - 1], &[5, LARGE, LARGE + 1, 200], &[7]];
    sizes.map(request).to_vec()
}

fn body_of(bytes: &[u8], frame_bytes: usize) -> Body {
    let frames: Vec<_> =
        bytes.chunks(frame_bytes).flat_map(|data| [data, &[]]).map(Bytes::copy_from_slice).collect();
    Body::new(StreamBody::new(stream::iter(frames).map(|data| Ok::<_, Status>(Frame::data(data)))))
}

async fn read_all(body: Body) -> Result<Vec<AppendRequest>, Status> {
    let (mut inbound, mut requests) = (Inbound { body, unread: Frames::default() }, Vec::new());
    while let Some(request) = inbound.message().await? {
        requests.push(request);
    }
    Ok(requests)
}

fn read_contiguous(bytes: Bytes) -> Option<Vec<AppendRequest>> {
    let (mut deframer, mut requests) = (Deframer::default(), Vec::new());
    deframer.push(bytes);
    while !deframer.is_empty() {
        requests.push(deframer.message(MESSAGE_BYTES_MAX).ok()??);
    }
    Some(requests)
}

#[tokio::test]
async fn either_side_may_use_the_generated_code() {
    let requests = mixed_requests();
    let sent = body(stream::iter(requests.clone())).collect().await.unwrap().to_bytes();
    assert!(read_contiguous(sent).unwrap() == requests);

    let generated = requests.iter().map(framed).collect::<Vec<_>>().concat();
    for frame_bytes in [3, 16_384, generated.len()] {
        assert!(read_all(body_of(&generated, frame_bytes)).await.unwrap() == requests, "{frame_bytes}");
    }
}

#[tokio::test]
async fn a_large_payload_is_never_copied() {
    let sent = request(&[10, SHARED_BYTES_MIN, 10]);
    let received = read_all(body(stream::iter([sent.clone()]))).await.unwrap();
    assert_eq!(received[0].entries[1].payload.as_ptr(), sent.entries[1].payload.as_ptr());
}

#[test]
fn no_request_waits_for_the_next_one() {
    for sent in mixed_requests() {
        let body = body(stream::iter([sent.clone()]).chain(stream::pending()));
        let received = Inbound { body, unread: Frames::default() }.message().now_or_never();
        assert!(received.unwrap().unwrap() == Some(sent));
    }
}

#[tokio::test]
async fn a_truncated_or_oversized_request_is_an_error() {
    let bytes = framed(&request(&[4, 9]));
    for len in 1..bytes.len() {
        assert!(read_all(body_of(&bytes[..len], 2)).await.is_err(), "{len} bytes");
    }
    let error = read_all(body_of(&[0, 0xff, 0, 0, 0], 1)).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::OutOfRange);
}

#[tokio::test]
async fn frame_boundaries_do_not_change_how_corrupt_bytes_are_read() {
    let mut random = StdRng::seed_from_u64(1);
    let intact = [framed(&request(&[4, 0, 9])), framed(&request(&[2]))].concat();
    for _ in 0..5_000 {
        let mut bytes = intact.clone();
        for _ in 0..random.random_range(1..4) {
            bytes[random.random_range(0..intact.len())] = random.random();
        }
        let read = read_all(body_of(&bytes, random.random_range(1..20))).await.ok();
        assert_eq!(read, read_contiguous(bytes.into()));
    }
}
