use bytes::Bytes;

use crate::{
    codec::{Codec, CodecError},
    monitor::CodecMonitor,
};

/// Reports the failures of a group's codec, on whichever path they occur. Callers see only a miss.
pub(super) struct MonitoredCodec<C> {
    pub(super) codec: C,
    pub(super) monitor: CodecMonitor,
}

impl<T, C: Codec<T>> Codec<T> for MonitoredCodec<C> {
    fn encode(&self, value: &T) -> Result<Bytes, CodecError> {
        self.codec.encode(value).inspect_err(|error| self.monitor.encode_failed(error))
    }

    fn decode(&self, payload: Bytes) -> Result<T, CodecError> {
        self.codec.decode(payload).inspect_err(|error| self.monitor.decode_failed(error))
    }
}
