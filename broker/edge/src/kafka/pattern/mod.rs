//! The regular expressions of Kafka's requests. They have the syntax of RE2/J, and match whole names.

mod re2;

use ledgermq_common::names::excerpt;
use regex_automata::Input;
use regex_automata::meta::{BuildError, Regex};

use self::re2::Alphabet;
use crate::request::{Code, Refused};

const PATTERN_BYTES_MAX: usize = i16::MAX as usize;
/// It also bounds the time for each character of a name.
const COMPILED_BYTES_MAX: usize = 10 << 20;

/// Compiling and matching can take long, so both belong on a blocking thread. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Pattern(Regex);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the regular expression \"{excerpt}\" is invalid: {reason}")]
pub struct InvalidPattern {
    excerpt: String,
    reason: String,
}

impl From<InvalidPattern> for Refused {
    fn from(invalid: InvalidPattern) -> Self {
        Self::new(Code::IllegalFilterExpression, invalid.to_string())
    }
}

impl Pattern {
    /// The names of topics are ASCII, which keeps a class such as `\p{L}` small.
    pub fn of_topics(text: &str) -> Result<Self, InvalidPattern> {
        Self::new(text, Alphabet::Ascii)
    }

    pub fn of_transactional_ids(text: &str) -> Result<Self, InvalidPattern> {
        Self::new(text, Alphabet::Unicode)
    }

    fn new(text: &str, alphabet: Alphabet) -> Result<Self, InvalidPattern> {
        let invalid = |reason| InvalidPattern { excerpt: excerpt(text), reason };
        if text.len() > PATTERN_BYTES_MAX {
            return Err(invalid(format!("it has {} bytes; the limit is {PATTERN_BYTES_MAX}", text.len())));
        }
        let translated =
            re2::translate(text, alphabet).map_err(|why| invalid(format!("{why}; use the syntax of RE2")))?;
        let config = Regex::config().nfa_size_limit(Some(COMPILED_BYTES_MAX)).auto_prefilter(false);
        let built = Regex::builder().configure(config).build(&format!(r"\A(?:{translated})\z"));
        built.map(Self).map_err(|error| invalid(reason_of(&error)))
    }

    /// The result has the scratch memory of the search, so a pattern that is kept does not grow.
    pub fn matcher(&self) -> impl FnMut(&str) -> bool {
        let mut scratch = self.0.create_cache();
        move |name| self.0.search_half_with(&mut scratch, &Input::new(name)).is_some()
    }

    pub fn bytes(&self) -> usize {
        self.0.memory_usage()
    }
}

/// Without the translated text, which the client does not know.
fn reason_of(error: &BuildError) -> String {
    match (error.syntax_error(), error.size_limit()) {
        (Some(regex_syntax::Error::Parse(error)), _) => error.kind().to_string(),
        (Some(regex_syntax::Error::Translate(error)), _) => error.kind().to_string(),
        (_, Some(limit)) => format!("it compiles to more than {limit} bytes; use smaller repetition counts"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `jepsen-tests/clients/kafka/patterns/RecordMatches.java` describes the file, and writes the results.
    #[test]
    fn patterns_are_rejected_and_matched_as_by_re2j() {
        let mut lines = include_str!("re2j.txt").lines();
        let names = Vec::from_iter(lines.next().unwrap().split('\t'));
        for line in lines {
            let (text, expected) = line.split_once("\t=>").unwrap();
            for alphabet in [Alphabet::Ascii, Alphabet::Unicode] {
                let applies = |name: &&str| alphabet == Alphabet::Unicode || name.is_ascii();
                let found = Pattern::new(text, alphabet).map_or(vec!["INVALID"], |pattern| {
                    let mut matches = pattern.matcher();
                    names.iter().copied().filter(applies).filter(|name| matches(name)).collect()
                });
                let expected = Vec::from_iter(expected.split('\t').skip(1).filter(applies));
                assert_eq!(found, expected, "{text} in {alphabet:?}");
            }
        }
    }

    #[test]
    fn the_longest_list_of_names_compiles_and_a_pattern_beyond_a_limit_names_it() {
        let names = Vec::from_iter((0..1_000).map(|number| format!(r"company\.billing\.invoices-{number}")));
        assert!(Pattern::of_topics(&names.join("|")).unwrap().matcher()("company.billing.invoices-999"));
        assert!(Pattern::of_topics(r"(\p{L}{1,249}\.){0,9}a").unwrap().matcher()("shop.a"));
        for (text, limit) in [
            ("a".repeat(32_768), "32767"),
            ("(a{1000}){1000}".to_owned(), "10485760"),
            ("(".repeat(9_000) + &")".repeat(9_000), "250"),
        ] {
            let error = Pattern::of_topics(&text).unwrap_err().to_string();
            assert!(error.contains(limit), "{error}");
        }
    }
}
