//! Writes JSON of a bounded size and depth, because a few bytes of a body can stand for a value of any size.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ledgermq_common::names::excerpt;
use num_bigint::{BigInt, Sign};
use serde::Serialize;

use crate::Decoded;
use crate::schema::split_header;

const BYTES_MAX: usize = 1024 * 1024;
pub(crate) const DEPTH_MAX: usize = 64;
const PROBLEMS_NAMED_MAX: usize = 4;
/// Over 1,200 digits. The time to find the digits grows faster than their number.
const DECIMAL_BYTES_MAX: usize = 512;
/// A decimal with a larger or a negative scale is written with an exponent.
const PLAIN_SCALE_MAX: usize = 100;

/// An error ends the whole body.
pub(crate) type Written = Result<(), String>;

/// A body with a JSON schema is JSON after its header.
pub(crate) fn decode(body: &[u8]) -> Result<Decoded, String> {
    let bytes = split_header(body).map_or(body, |(_, rest)| rest);
    let json = String::from_utf8_lossy(bytes).into_owned();
    serde_json::from_str::<serde::de::IgnoredAny>(&json)
        .map_err(|error| format!("the body is not JSON: {error}"))?;
    let invalid = std::str::from_utf8(bytes).err();
    let problem = invalid.map(|error| format!("bytes that are not UTF-8 are shown as U+FFFD: {error}"));
    Ok(Decoded { json, problem: problem.unwrap_or_default(), ..Decoded::default() })
}

/// The digits of a big-endian two's complement number, divided by ten to the power of `scale`.
pub(crate) fn decimal(unscaled: &[u8], scale: i64) -> Result<String, String> {
    if unscaled.len() > DECIMAL_BYTES_MAX {
        return Err(format!(
            "a decimal of {} bytes exceeds the limit of {DECIMAL_BYTES_MAX}",
            unscaled.len()
        ));
    }
    let number = BigInt::from_signed_bytes_be(unscaled);
    let Some(scale @ 0..=PLAIN_SCALE_MAX) = usize::try_from(scale).ok() else {
        return Ok(format!("{number}E{:+}", -i128::from(scale)));
    };
    let digits = format!("{:0>width$}", number.magnitude().to_string(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let sign = if number.sign() == Sign::Minus { "-" } else { "" };
    Ok(format!("{sign}{whole}{}{fraction}", if scale == 0 { "" } else { "." }))
}

/// The JSON of one body, and what is wrong with its fields.
#[derive(Default)]
pub(crate) struct Json {
    text: String,
    /// For each open object or array, the name of its current member; empty in an array.
    path: Vec<String>,
    problems: Vec<String>,
    has_more_problems: bool,
}

impl Json {
    pub fn finish(mut self) -> Decoded {
        self.problems.extend(self.has_more_problems.then(|| "and more".to_owned()));
        Decoded { json: self.text, problem: self.problems.join("; "), ..Decoded::default() }
    }

    /// `bracket` is `{` or `[`.
    pub fn open(&mut self, bracket: &str) -> Written {
        if self.path.len() == DEPTH_MAX {
            return Err(too_deep());
        }
        self.path.push(String::new());
        self.raw(bracket)
    }

    pub fn close(&mut self, bracket: &str) -> Written {
        self.path.pop();
        self.append(bracket)
    }

    pub fn key(&mut self, name: &str) -> Written {
        if let Some(current) = self.path.last_mut() {
            *current = excerpt(name);
        }
        self.value(name)?;
        self.append(":")
    }

    pub fn value(&mut self, value: &(impl Serialize + ?Sized)) -> Written {
        self.raw(&serde_json::to_string(value).map_err(|error| error.to_string())?)
    }

    /// JSON has no numbers that are not finite. They are strings, as in the JSON of Protobuf.
    pub fn float(&mut self, value: impl Serialize + Into<f64> + Copy) -> Written {
        match value.into() {
            wide if wide.is_finite() => self.value(&value),
            wide if wide.is_nan() => self.value("NaN"),
            wide => self.value(if wide > 0.0 { "Infinity" } else { "-Infinity" }),
        }
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> Written {
        self.value(&BASE64.encode(bytes))
    }

    /// Stands for a value that cannot be decoded, so that the other fields are still shown.
    pub fn undecoded(&mut self, bytes: &[u8], reason: &str) -> Written {
        self.report(reason);
        self.open("{")?;
        self.key("@undecoded")?;
        self.bytes(bytes)?;
        self.close("}")
    }

    /// Records a problem of the current field.
    pub fn report(&mut self, reason: &str) {
        if self.has_more_problems {
            return;
        }
        let path = Vec::from_iter(self.path.iter().map(String::as_str).filter(|name| !name.is_empty()));
        let problem =
            if path.is_empty() { reason.to_owned() } else { format!("{}: {reason}", path.join(".")) };
        if !self.problems.contains(&problem) {
            self.has_more_problems = self.problems.len() == PROBLEMS_NAMED_MAX;
            self.problems.extend((!self.has_more_problems).then_some(problem));
        }
    }

    /// The number of objects and arrays that may still be opened.
    pub fn depth_left(&self) -> usize {
        DEPTH_MAX - self.path.len()
    }

    /// Appends text that begins with a value or a key.
    pub fn raw(&mut self, text: &str) -> Written {
        if !self.text.is_empty() && !self.text.ends_with(['{', '[', ':']) {
            self.append(",")?;
        }
        self.append(text)
    }

    fn append(&mut self, text: &str) -> Written {
        if self.text.len() + text.len() > BYTES_MAX {
            return Err(format!("its JSON exceeds the limit of {BYTES_MAX} bytes"));
        }
        self.text.push_str(text);
        Ok(())
    }
}

pub(crate) fn too_deep() -> String {
    format!("it is nested deeper than the limit of {DEPTH_MAX}")
}
