//! Rewrites the syntax of RE2/J in that of `regex-syntax`. The result only tells whether a text matches: it has no
//! captures and no lazy repetitions.
//!
//! | In RE2 | Differs, because |
//! |---|---|
//! | `\Q…\E`, `\101`, `\p{^L}`, `\_` | they do not exist |
//! | `\d`, `\s`, `\w`, `\b` | they would include Unicode |
//! | `[\w-.]`, `a{`, `a{,2}` | the `-` and the `{` would not be literals |
//! | `[a&&b]`, `[a--b]`, `[[a]]`, `\<` | they would be operators |
//! | `a**`, `(?x)`, `\u0041`, `a{1001}` | they would be valid |
//!
//! So every literal is written as its number, and every operand has its own flags.

const REPETITIONS_MAX: u32 = 1_000;
/// A class without characters.
const NOTHING: &str = "[a&&b]";
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "word", "xdigit",
];

/// The characters of the texts that will be matched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Alphabet {
    Ascii,
    Unicode,
}

type Reason = &'static str;

pub(super) fn translate(text: &str, alphabet: Alphabet) -> Result<String, Reason> {
    let (out, flags, outer_flags, group_names) = Default::default();
    let mut translator =
        Translator { rest: text, out, alphabet, flags, outer_flags, group_names, last: Last::Nothing };
    while let Some(character) = translator.take() {
        translator.token(character)?;
    }
    if translator.outer_flags.is_empty() { Ok(translator.out) } else { Err("a ( is not closed") }
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
    alphabet: Alphabet,
    flags: Flags,
    /// For each open group, the flags that apply after it.
    outer_flags: Vec<Flags>,
    group_names: Vec<&'a str>,
    last: Last,
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multi_line: bool,
    dot_matches_newline: bool,
}

/// What a repetition would apply to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Last {
    Nothing,
    Operand,
    Repetition,
}

impl Translator<'_> {
    fn take(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let first = characters.next()?;
        self.rest = characters.as_str();
        Some(first)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn write(&mut self, text: &str, last: Last) {
        self.out.push_str(text);
        self.last = last;
    }

    fn write_class(&mut self, class: &str, ignores_case: bool) {
        let flag = if ignores_case { "i" } else { "" };
        let limit = if self.alphabet == Alphabet::Ascii { "&&[:ascii:]" } else { "" };
        self.write(&format!("(?{flag}:[{class}{limit}])"), Last::Operand);
    }

    fn write_literal(&mut self, code: u32) {
        match char::from_u32(code) {
            Some(_) if !self.flags.ignores_case => self.write(&format!(r"\x{{{code:x}}}"), Last::Operand),
            _ => self.write_class(&range(code, code), true),
        }
    }

    /// After `(?i)` or `\Q\E`, a repetition may be repeated.
    fn write_nothing(&mut self) {
        if self.last == Last::Repetition {
            self.last = Last::Operand;
        }
    }

    fn token(&mut self, first: char) -> Result<(), Reason> {
        let Flags { ignores_case, is_multi_line, dot_matches_newline } = self.flags;
        match first {
            '(' => self.group()?,
            ')' => {
                self.flags = self.outer_flags.pop().ok_or("a ) has no (")?;
                self.write(")", Last::Operand);
            }
            '|' => self.write("|", Last::Nothing),
            '^' => self.write(if is_multi_line { "(?m:^)" } else { r"\A" }, Last::Operand),
            '$' => self.write(if is_multi_line { "(?m:$)" } else { r"\z" }, Last::Operand),
            '.' => self.write_class(if dot_matches_newline { r"\p{Any}" } else { r"[^\n]" }, false),
            '[' => {
                let class = self.class()?;
                self.write_class(&class, ignores_case);
            }
            '*' => self.repeat(0, None)?,
            '+' => self.repeat(1, None)?,
            '?' => self.repeat(0, Some(1))?,
            '{' => match self.counts() {
                Some((min, max)) => self.repeat(min, max)?,
                None => self.write_literal(first.into()),
            },
            '\\' => self.escape()?,
            _ => self.write_literal(first.into()),
        }
        Ok(())
    }

    fn group(&mut self) -> Result<(), Reason> {
        let outer = self.flags;
        if self.skip("?P<") || self.skip("?<") {
            let is_name = |name: &str| {
                !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            };
            let named = self.rest.split_once('>').filter(|(name, _)| is_name(name));
            let (name, rest) = named.ok_or("a group has an invalid name, or is a lookbehind")?;
            if self.group_names.contains(&name) {
                return Err("two groups have the same name");
            }
            self.group_names.push(name);
            self.rest = rest;
        } else if self.skip("?") && self.set_flags()? == ')' {
            self.write_nothing();
            return Ok(());
        }
        self.outer_flags.push(outer);
        self.write("(?:", Last::Nothing);
        Ok(())
    }

    /// Returns the `:` or `)` that ends the flags.
    fn set_flags(&mut self) -> Result<char, Reason> {
        let (mut is_on, mut previous) = (true, None);
        loop {
            let next = self.take();
            match next {
                Some('i') => self.flags.ignores_case = is_on,
                Some('m') => self.flags.is_multi_line = is_on,
                Some('s') => self.flags.dot_matches_newline = is_on,
                Some('U') => {}
                Some('-') if is_on => is_on = false,
                Some(end @ (':' | ')')) if previous != Some('-') => return Ok(end),
                _ => return Err("(? must be followed by a name or by flags out of i, m, s and U"),
            }
            previous = next;
        }
    }

    /// The rest of `{2}`, `{2,}` or `{2,5}`.
    fn counts(&mut self) -> Option<(u32, Option<u32>)> {
        let number = |digits: &str| {
            let is_number =
                !digits.is_empty() && !digits.contains(',') && (digits == "0" || !digits.starts_with('0'));
            is_number.then(|| digits.parse().unwrap_or(u32::MAX))
        };
        let (inner, rest) = self.rest.split_at(self.rest.find(|of: char| !of.is_ascii_digit() && of != ',')?);
        let (min, max) = inner.split_once(',').unwrap_or((inner, inner));
        let counts = (number(min)?, if max.is_empty() { None } else { Some(number(max)?) });
        self.rest = rest.strip_prefix('}')?;
        Some(counts)
    }

    fn repeat(&mut self, min: u32, max: Option<u32>) -> Result<(), Reason> {
        match self.last {
            Last::Nothing => return Err("a repetition has nothing to repeat"),
            Last::Repetition => return Err("a repetition follows another one"),
            Last::Operand if !(min..=REPETITIONS_MAX).contains(&max.unwrap_or(min)) => {
                return Err("the counts of a repetition must ascend, and be at most 1000");
            }
            Last::Operand => {}
        }
        self.skip("?");
        let max = max.map(|max| max.to_string()).unwrap_or_default();
        self.write(&format!("{{{min},{max}}}"), Last::Repetition);
        Ok(())
    }

    /// After a backslash outside a class.
    fn escape(&mut self) -> Result<(), Reason> {
        let assertions = [("A", r"\A"), ("z", r"\z"), ("b", r"(?-u:\b)"), ("B", r"(?-u:\B)")];
        if let Some((_, assertion)) = assertions.into_iter().find(|(letter, _)| self.skip(letter)) {
            self.write(assertion, Last::Operand);
        } else if self.skip("Q") {
            let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            self.rest = rest;
            self.write_nothing();
            quoted.chars().for_each(|literal| self.write_literal(literal.into()));
        } else if let Some(class) = self.escaped_class()? {
            self.write_class(&class, self.flags.ignores_case);
        } else {
            let code = self.escaped_character()?;
            self.write_literal(code);
        }
        Ok(())
    }

    /// After a backslash: `\d`, `\pL` and their like.
    fn escaped_class(&mut self) -> Result<Option<String>, Reason> {
        let Some(letter) = self.rest.chars().next().filter(|letter| "dDsSwWpP".contains(*letter)) else {
            return Ok(None);
        };
        self.take();
        let (items, is_negated) = match letter.to_ascii_lowercase() {
            'd' => ("0-9".to_owned(), false),
            's' => (r"\t\n\f\r ".to_owned(), false),
            'w' => ("0-9A-Za-z_".to_owned(), false),
            _ => self.unicode_class().ok_or(r"\p must be followed by a Unicode category or script")?,
        };
        Ok(Some(bracketed(&items, is_negated != letter.is_ascii_uppercase())))
    }

    /// Also returns whether the name is negated.
    fn unicode_class(&mut self) -> Option<(String, bool)> {
        let (name, rest) =
            if self.skip("{") { self.rest.split_once('}')? } else { self.rest.split_at_checked(1)? };
        self.rest = rest;
        let (name, is_negated) = name.strip_prefix('^').map_or((name, false), |name| (name, true));
        let is_name = name.starts_with(|first: char| first.is_ascii_uppercase())
            && name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
        // Surrogates are no characters.
        is_name
            .then(|| (if name == "Cs" { NOTHING.to_owned() } else { format!(r"\p{{{name}}}") }, is_negated))
    }

    /// After a backslash.
    fn escaped_character(&mut self) -> Result<u32, Reason> {
        let octal_digits = self.rest.bytes().take(3).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
        let (digits, radix) = if octal_digits > 1 || self.rest.starts_with('0') {
            (self.rest.split_at_checked(octal_digits), 8)
        } else if self.skip("x{") {
            (self.rest.split_once('}'), 16)
        } else if self.skip("x") {
            (self.rest.split_at_checked(2), 16)
        } else {
            return match self.take().ok_or("it ends with a backslash")? {
                'a' => Ok(0x07),
                't' => Ok(0x09),
                'n' => Ok(0x0a),
                'v' => Ok(0x0b),
                'f' => Ok(0x0c),
                'r' => Ok(0x0d),
                other if other.is_ascii_alphanumeric() => Err("it has an unknown escape or a backreference"),
                other => Ok(other.into()),
            };
        };
        let code = digits.filter(|(digits, _)| !digits.starts_with('+')).and_then(|(digits, rest)| {
            self.rest = rest;
            u32::from_str_radix(digits, radix).ok().filter(|code| *code <= char::MAX.into())
        });
        code.ok_or(r"\x must be followed by two hexadecimal digits, or by a code point in braces")
    }

    /// After a `[`.
    fn class(&mut self) -> Result<String, Reason> {
        let (is_negated, mut items) = (self.skip("^"), String::new());
        while items.is_empty() || !self.skip("]") {
            items += &self.class_item()?;
        }
        Ok(bracketed(&items, is_negated))
    }

    fn class_item(&mut self) -> Result<String, Reason> {
        if let Some((name, rest)) = self.rest.strip_prefix("[:").and_then(|rest| rest.split_once(":]")) {
            self.rest = rest;
            let is_known = POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name));
            return if is_known {
                Ok(format!("[[:{name}:]]"))
            } else {
                Err("it names an unknown POSIX class")
            };
        }
        let start = self.rest;
        if self.skip(r"\")
            && let Some(class) = self.escaped_class()?
        {
            return Ok(class);
        }
        self.rest = start;
        let first = self.class_character()?;
        let last =
            if !self.rest.starts_with("-]") && self.skip("-") { self.class_character()? } else { first };
        if first <= last { Ok(range(first, last)) } else { Err("a range of characters descends") }
    }

    fn class_character(&mut self) -> Result<u32, Reason> {
        match self.take().ok_or("a [ is not closed")? {
            '\\' => self.escaped_character(),
            other => Ok(other.into()),
        }
    }
}

fn bracketed(items: &str, is_negated: bool) -> String {
    format!("[{}{items}]", if is_negated { "^" } else { "" })
}

/// An item of a class, without surrogates at its ends.
fn range(first: u32, last: u32) -> String {
    let first = char::from_u32(first).map_or(0xe000, u32::from);
    let last = char::from_u32(last).map_or(0xd7ff, u32::from);
    if first <= last { format!(r"\x{{{first:x}}}-\x{{{last:x}}}") } else { NOTHING.to_owned() }
}
