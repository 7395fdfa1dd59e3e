//! What the fuzz targets call: requests as another node sends them, up to the point where they are understood
//! or refused. Not part of the public interface.

use ledgermq_proto::forward::ForwardRequest;
use prost::Message as _;

/// A request that another node forwards.
pub fn forwarded_request(bytes: &[u8]) {
    drop(ForwardRequest::decode(bytes).map(crate::request::wire::read_request));
}
