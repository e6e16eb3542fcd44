//! The character classes of a regular expression, which determine the cost of compiling it.

use std::convert::Infallible;

use regex_syntax::ast::{self, Ast, ClassPerl, ClassPerlKind, ClassSetItem, Flag, Flags};

/// Ranges of more characters count as wide.
const NARROW_RANGE_MAX: u32 = 1_024;

#[derive(Default)]
pub(super) struct Classes {
    /// `\w`, `\d`, `\s` and their negations, in the order of the text.
    pub(super) perl: Vec<ClassPerl>,
    /// Number of classes such as `\p{Greek}`.
    pub(super) unicode: usize,
    /// Whether the flag `i` is set anywhere.
    pub(super) ignores_case: bool,
    /// Whether ignoring case would visit a large part of Unicode.
    pub(super) has_wide: bool,
}

impl Classes {
    /// # Errors
    /// Invalid syntax.
    pub(super) fn of(text: &str) -> Result<Self, Box<ast::Error>> {
        let Ok(classes) = ast::visit(&ast::parse::Parser::new().parse(text)?, Self::default());
        Ok(classes)
    }

    /// `text` with the meaning that `\w`, `\d` and `\s` have in Java: only ASCII.
    pub(super) fn with_ascii_only(&self, text: &str) -> String {
        let (mut result, mut copied) = (String::new(), 0);
        for class in &self.perl {
            let name = match class.kind {
                ClassPerlKind::Digit => "digit",
                ClassPerlKind::Space => "space",
                ClassPerlKind::Word => "word",
            };
            let negation = if class.negated { "^" } else { "" };
            result.push_str(text.get(copied..class.span.start.offset).unwrap_or_default());
            result.push_str(&format!("[{negation}[:{name}:]]"));
            copied = class.span.end.offset;
        }
        result + text.get(copied..).unwrap_or_default()
    }

    fn note_flags(&mut self, flags: Option<&Flags>) {
        self.ignores_case |= flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive)) == Some(true);
    }

    fn note_unicode(&mut self) {
        self.unicode += 1;
        self.has_wide = true;
    }
}

impl ast::Visitor for Classes {
    type Output = Self;
    type Err = Infallible;

    fn finish(self) -> Result<Self, Infallible> {
        Ok(self)
    }

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), Infallible> {
        match ast {
            Ast::Flags(set) => self.note_flags(Some(&set.flags)),
            Ast::Group(group) => self.note_flags(group.flags()),
            Ast::ClassPerl(class) => self.perl.push(ClassPerl::clone(class)),
            Ast::ClassUnicode(_) => self.note_unicode(),
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        match item {
            ClassSetItem::Perl(class) => {
                self.has_wide |= class.negated;
                self.perl.push(class.clone());
            }
            ClassSetItem::Unicode(_) => self.note_unicode(),
            ClassSetItem::Ascii(class) => self.has_wide |= class.negated,
            ClassSetItem::Bracketed(class) => self.has_wide |= class.negated,
            ClassSetItem::Range(range) => {
                self.has_wide |= u32::from(range.end.c).abs_diff(range.start.c.into()) > NARROW_RANGE_MAX;
            }
            _ => {}
        }
        Ok(())
    }
}
