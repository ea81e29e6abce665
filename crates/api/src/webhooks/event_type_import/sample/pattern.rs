//! Generates strings that are likely to match a regular expression. The caller validates them, so a wrong guess does no
//! harm.

use std::{iter::Peekable, str::Chars};

use super::scalar::STRING_CHARS_MAX;

/// The maximum nesting depth of groups.
const DEPTH_MAX: usize = 16;
/// The characters that are tried for a character class, in this order.
const CHARACTERS: &str =
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ1234567890_-.!@#$%&*+/:=?,;~^|()[]{}<>'\"\\` ";

/// Returns strings that are likely to match `pattern` and have at least `min_chars` characters. Different values of
/// `nth` give different strings.
pub fn candidate_strings(pattern: &str, min_chars: usize, nth: usize) -> Vec<String> {
    let guess = |spare, writes_lookaheads| {
        MatchGenerator { pattern: pattern.chars().peekable(), spare, writes_lookaheads, nth }
            .generate_first_alternative(0)
    };
    let mut found = Vec::new();
    for writes_lookaheads in [false, true] {
        let Some(shortest) = guess(0, writes_lookaheads) else { continue };
        let missing = min_chars.saturating_sub(shortest.chars().count());
        found.push(shortest);
        // Try longer strings too, because a lookahead like `(?=.{8,})` or `(?!$)` also requires a length.
        found.extend(
            [missing, missing + 1, missing + 16].into_iter().filter_map(|spare| guess(spare, writes_lookaheads)),
        );
    }
    found.dedup();
    found
}

struct MatchGenerator<'p> {
    pattern: Peekable<Chars<'p>>,
    /// How many characters repetitions may still add to the shortest match.
    spare: usize,
    /// Whether to emit the text that a lookahead requires at its position, which satisfies patterns like `(?=.*\d)`.
    writes_lookaheads: bool,
    /// The index of the character that is chosen from each class.
    nth: usize,
}

/// A character class: its ranges, and whether it is negated.
type CharClass = (Vec<(char, char)>, bool);

impl MatchGenerator<'_> {
    /// Reads up to the end of the group, and returns a string for its first alternative.
    fn generate_first_alternative(&mut self, depth: usize) -> Option<String> {
        let (mut text, mut is_first) = (String::new(), true);
        while let Some(next) = self.pattern.next().filter(|next| *next != ')') {
            let spare = self.spare;
            let atom = match next {
                '|' => {
                    is_first = false;
                    continue;
                }
                '^' | '$' => continue,
                '(' if depth < DEPTH_MAX => self.generate_group(depth + 1)?,
                '(' => return None,
                '.' => self.pick_char(&(Vec::new(), true)),
                '[' => self.parse_char_class().map(|class| self.pick_char(&class))?,
                '\\' => self.parse_escape().map(|class| self.pick_char(&class))?,
                literal => literal.to_string(),
            };
            let count = self.parse_quantifier(atom.chars().count())?;
            if !is_first {
                self.spare = spare;
            } else if text.len().saturating_add(atom.len().saturating_mul(count)) > STRING_CHARS_MAX {
                return None;
            } else {
                text.push_str(&atom.repeat(count));
            }
        }
        Some(text)
    }

    fn generate_group(&mut self, depth: usize) -> Option<String> {
        if self.pattern.next_if_eq(&'?').is_none() {
            return self.generate_first_alternative(depth);
        }
        let is_behind = self.pattern.next_if_eq(&'<').is_some();
        let kind = self.pattern.next()?;
        if !matches!(kind, '=' | '!') {
            // The group is a named or a non-capturing one.
            if is_behind {
                self.pattern.find(|next| *next == '>')?;
            }
            return self.generate_first_alternative(depth);
        }
        let spare = std::mem::take(&mut self.spare);
        let text = self.generate_first_alternative(depth)?;
        self.spare = spare;
        Some(if kind == '=' && self.writes_lookaheads { text } else { String::new() })
    }

    /// Parses a quantifier, if one follows, and returns how often to repeat an atom of `chars` characters.
    fn parse_quantifier(&mut self, chars: usize) -> Option<usize> {
        let (min, max) = match self.pattern.next_if(|next| "?*+{".contains(*next)) {
            None => return Some(1),
            Some('?') => (0, 1),
            Some('*') => (0, usize::MAX),
            Some('+') => (1, usize::MAX),
            Some(_) => {
                let bounds: String = self.pattern.by_ref().take_while(|next| *next != '}').collect();
                let (min, max) = bounds.split_once(',').unwrap_or((&bounds, &bounds));
                (min.parse().ok()?, max.parse().unwrap_or(usize::MAX))
            }
        };
        self.pattern.next_if_eq(&'?');
        let more = self.spare.checked_div(chars).unwrap_or(0).min(max.saturating_sub(min));
        self.spare -= more * chars;
        Some(min + more)
    }

    fn parse_char_class(&mut self) -> Option<CharClass> {
        let is_negated = self.pattern.next_if_eq(&'^').is_some();
        let mut ranges: Vec<(char, char)> = Vec::new();
        loop {
            match self.pattern.next()? {
                ']' => return Some((ranges, is_negated)),
                '\\' => {
                    let class = self.parse_escape()?;
                    match class {
                        (members, false) => ranges.extend(members),
                        _ => ranges.extend(class_chars(&class).map(|member| (member, member))),
                    }
                }
                '-' if !ranges.is_empty() && self.pattern.peek() != Some(&']') => {
                    let end = match self.pattern.next()? {
                        '\\' => self.parse_escape()?.0.first()?.0,
                        end => end,
                    };
                    ranges.last_mut()?.1 = end;
                }
                single => ranges.push((single, single)),
            }
        }
    }

    fn parse_escape(&mut self) -> Option<CharClass> {
        let letter = self.pattern.next()?;
        let single = |char| Some((vec![(char, char)], false));
        let ranges = match letter {
            'd' | 'D' => vec![('0', '9')],
            'w' | 'W' => vec![('a', 'z'), ('A', 'Z'), ('0', '9'), ('_', '_')],
            's' | 'S' => vec![(' ', ' ')],
            'p' | 'P' => match self.pattern.by_ref().take_while(|next| *next != '}').collect::<String>().as_str() {
                "{Lu" => vec![('A', 'Z')],
                "{N" | "{Nd" => vec![('0', '9')],
                _ => vec![('a', 'z')],
            },
            'b' | 'B' => return Some((Vec::new(), false)),
            'x' | 'u' => {
                let digits: String = self.pattern.by_ref().take(if letter == 'x' { 2 } else { 4 }).collect();
                return single(char::from_u32(u32::from_str_radix(&digits, 16).ok()?)?);
            }
            'n' => return single('\n'),
            'r' => return single('\r'),
            't' => return single('\t'),
            other => return single(other),
        };
        Some((ranges, letter.is_ascii_uppercase()))
    }

    /// Returns one character of the class, or an empty string for the empty class that represents `\b`.
    fn pick_char(&self, class: &CharClass) -> String {
        let common = class_chars(class).cycle().nth(self.nth);
        common.or(class.0.first().map(|(first, _)| *first)).map(String::from).unwrap_or_default()
    }
}

fn class_chars((ranges, is_negated): &CharClass) -> impl Iterator<Item = char> + Clone {
    CHARACTERS
        .chars()
        .filter(move |char| ranges.iter().any(|(first, last)| (first..=last).contains(&char)) != *is_negated)
}
