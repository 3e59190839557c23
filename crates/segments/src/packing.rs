//! Packing records one by one, so that each can be read alone.
//!
//! With the feature `zstd`, records are packed by zstd, with a dictionary if there is one. Without it they are stored
//! as they are, and packed ones cannot be read: [`CAN_UNPACK`] is false.

#[cfg_attr(feature = "zstd", path = "packing/zstd.rs")]
#[cfg_attr(not(feature = "zstd"), path = "packing/plain.rs")]
mod implementation;

pub(crate) use implementation::{CAN_UNPACK, Packer, Unpacker, train};

/// One of so many samples is kept out of a training, to try the dictionary on.
pub(crate) const TRIED_EVERY: usize = 8;

/// The reason why a record could not be unpacked, although its checksum is right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnpackError {
    /// This build has no zstd.
    #[cfg_attr(feature = "zstd", allow(dead_code))]
    NotSupported,
    /// The bytes are not what was packed, or the dictionary is another one.
    #[cfg_attr(not(feature = "zstd"), allow(dead_code))]
    Damaged,
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn object(number: u64) -> Bytes {
        format!(
            r#"{{"kind":"Pod","metadata":{{"name":"web-{number}","uid":"{:x}"}},"spec":{{"node":"n{}"}}}}"#,
            number.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            number % 7
        )
        .into()
    }

    #[test]
    fn records_are_unpacked_as_they_were_packed() {
        let samples: Vec<Bytes> = (0..400).map(object).collect();
        let dictionary = train(&samples, 2048, None);
        assert_eq!(dictionary.is_some(), CAN_UNPACK);
        for dictionary in [None, dictionary.as_deref()] {
            let mut packer = Packer::new(dictionary).unwrap();
            let unpacker = Unpacker::new(dictionary).unwrap();
            for record in [Bytes::new(), object(1000), Bytes::from(vec![7; 100_000])] {
                let mut packed = Vec::new();
                let packing = packer.pack(&record, &mut packed);
                assert!(packed.len() <= record.len());
                assert_eq!(unpacker.unpack(packing, &packed, record.len()), Ok(record));
            }
        }
    }

    #[cfg(feature = "zstd")]
    #[test]
    fn a_dictionary_is_made_only_if_it_helps() {
        let noise = |seed: u32| -> Bytes {
            (0..100u32)
                .flat_map(|at| crc32c::crc32c(&(seed * 100 + at).to_le_bytes()).to_le_bytes())
                .map(|byte| byte.wrapping_mul(byte ^ 0x5b))
                .collect()
        };
        assert!(train(&(0..200).map(noise).collect::<Vec<_>>(), 2048, None).is_none());
        assert_eq!(train(&[], 2048, None), None);
        assert_eq!(train(&[object(1), object(2)], 2048, None), None);
    }
}
