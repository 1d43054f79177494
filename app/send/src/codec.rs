//! The compression of archives on their way, and the decompression of layers.

use std::io::{self, BufRead as _, BufReader, Read, Write};

use dockless_oci::media_type;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;

/// Smaller than gzip's default, and still faster.
const ZSTD_LEVEL: i32 = 9;

/// A window of 32 MiB. Decoders accept up to 128 MiB without an option.
const ZSTD_WINDOW_LOG: u32 = 25;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Codec {
    None,
    Gzip,
    Zstd,
}

impl Codec {
    /// Compresses what `write` writes.
    pub(crate) fn encode(
        self,
        output: &mut dyn Write,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        match self {
            Self::None => write(output),
            Self::Gzip => {
                let mut encoder = GzEncoder::new(output, flate2::Compression::default());
                write(&mut encoder).and_then(|()| encoder.try_finish())
            }
            Self::Zstd => {
                let mut encoder = zstd::Encoder::new(output, ZSTD_LEVEL)?;
                encoder.long_distance_matching(true)?;
                encoder.window_log(ZSTD_WINDOW_LOG)?;
                write(&mut encoder).and_then(|()| encoder.do_finish())
            }
        }
    }
}

/// The size and the media type of a layer, from the output of `wc -c` and `od -An -tu1 -N4`.
pub(crate) fn layer_type(answer: &str) -> Option<(u64, &'static str)> {
    let mut numbers = answer.split_whitespace().filter_map(|word| word.parse::<u64>().ok());
    let size = numbers.next().filter(|size| *size > 0)?;
    let kind = match Vec::from_iter(numbers.map(|byte| byte as u8)) {
        start if start.starts_with(&GZIP_MAGIC) => media_type::OCI_LAYER_GZIP,
        start if start.starts_with(&ZSTD_MAGIC) => media_type::OCI_LAYER_ZSTD,
        _ => media_type::OCI_LAYER,
    };
    Some((size, kind))
}

/// The content of a layer, whatever compressed it.
pub(crate) fn decompressed<'a>(layer: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let (mut layer, mut start) = (layer, Vec::new());
    layer.by_ref().take(ZSTD_MAGIC.len() as u64).read_to_end(&mut start)?;
    let mut layer = BufReader::with_capacity(128 << 10, io::Cursor::new(start).chain(layer));
    Ok(match layer.fill_buf()? {
        start if start.starts_with(&GZIP_MAGIC) => Box::new(MultiGzDecoder::new(layer)),
        start if start.starts_with(&ZSTD_MAGIC) => Box::new(zstd::Decoder::with_buffer(layer)?),
        _ => Box::new(layer),
    })
}
