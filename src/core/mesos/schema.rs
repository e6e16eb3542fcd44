//! Macros that declare messages, and the traits through which both encodings read and write any of them.
//!
//! prost's derive is not used, since it makes enums `i32` and accepts a message without its required fields.

use std::collections::BTreeMap;

use super::Scalar;

/// The most items of one list in a decoded message.
const ITEMS_MAX: usize = 100_000;

/// Declares messages. A field is `NUMBER name: Type`. `Option`, `Vec` and `BTreeMap` may be absent in input, and so may a
/// field with `= default`; all others are required. Numbers must be below 64.
macro_rules! messages {
    ($($(#[$meta:meta])* $name:ident {
        $($number:literal $field:ident: $type:ty $(= $default:expr)?),* $(,)?
    })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            $(pub $field: $type,)*
        }

        #[allow(clippy::derivable_impls)]
        impl Default for $name {
            fn default() -> Self {
                Self { $($field: messages!(@default $($default)?),)* }
            }
        }

        impl $crate::mesos::schema::Message for $name {
            fn schema(&self) -> &'static [$crate::mesos::schema::FieldInfo] {
                const SCHEMA: &[$crate::mesos::schema::FieldInfo] = &[$($crate::mesos::schema::FieldInfo {
                    number: $number,
                    identifier: stringify!($field),
                    is_required: <$type as $crate::mesos::schema::Presence>::IS_REQUIRED
                        && stringify!($($default)?).is_empty(),
                },)*];
                SCHEMA
            }

            fn field(&self, number: u32) -> Option<&dyn $crate::mesos::schema::Field> {
                match number {
                    $($number => Some(&self.$field),)*
                    _ => None,
                }
            }

            #[allow(unused_variables, reason = "a message may have no fields")]
            fn write_protobuf(&self, out: &mut Vec<u8>) {
                $($crate::mesos::protobuf::write_field($number, &self.$field, out);)*
            }

            fn field_mut(&mut self, number: u32) -> Option<&mut dyn $crate::mesos::schema::Field> {
                match number {
                    $($number => Some(&mut self.$field),)*
                    _ => None,
                }
            }
        }

        impl $crate::mesos::schema::Value for $name {
            fn view(&self) -> $crate::mesos::schema::View<'_> {
                $crate::mesos::schema::View::Message(self)
            }

            fn read(input: $crate::mesos::schema::Input<'_>) -> $crate::mesos::schema::Read<Self> {
                let mut message = Self::default();
                input.fill(&mut message)?;
                Ok(Some(message))
            }
        }
    )*};
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}

/// Declares enums. A variant is `NUMBER Variant "NAME"`. The first one is the default.
macro_rules! enums {
    ($($(#[$meta:meta])* $name:ident {
        $first_number:literal $first:ident $first_text:literal $(, $number:literal $variant:ident $text:literal)* $(,)?
    })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            #[default]
            $first,
            $($variant,)*
        }

        impl $name {
            const VARIANTS: &[(Self, u64, &str)] =
                &[(Self::$first, $first_number, $first_text), $((Self::$variant, $number, $text),)*];

            pub fn all() -> impl Iterator<Item = Self> {
                Self::VARIANTS.iter().map(|variant| variant.0)
            }

            /// The name in Mesos' JSON.
            pub fn name(self) -> &'static str {
                match self {
                    Self::$first => $first_text,
                    $(Self::$variant => $text,)*
                }
            }

            /// The number in protobuf.
            pub fn number(self) -> u64 {
                match self {
                    Self::$first => $first_number,
                    $(Self::$variant => $number,)*
                }
            }

            pub fn from_number(number: u64) -> Option<Self> {
                Self::VARIANTS.iter().find(|variant| variant.1 == number).map(|variant| variant.0)
            }

            pub fn from_name(name: &str) -> Option<Self> {
                Self::VARIANTS.iter().find(|variant| variant.2 == name).map(|variant| variant.0)
            }
        }

        impl $crate::mesos::schema::Value for $name {
            fn view(&self) -> $crate::mesos::schema::View<'_> {
                $crate::mesos::schema::View::Enum(self.number(), self.name())
            }

            fn read(input: $crate::mesos::schema::Input<'_>) -> $crate::mesos::schema::Read<Self> {
                match input {
                    $crate::mesos::schema::Input::Json(serde_json::Value::String(name)) => Ok(Self::from_name(name)),
                    $crate::mesos::schema::Input::Varint(number) => Ok(Self::from_number(number)),
                    _ => Err($crate::mesos::DecodeError::expected("the name of an enum value")),
                }
            }
        }
    )*};
}

/// Why input is not the expected message. It never repeats a value of the input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}{}{problem}", if path.is_empty() { "" } else { ": " })]
pub struct DecodeError {
    path: String,
    problem: String,
}

impl DecodeError {
    pub(super) fn new(problem: impl ToString) -> Self {
        Self { path: String::new(), problem: problem.to_string() }
    }

    pub(super) fn expected(what: &str) -> Self {
        Self::new(format!("expected {what}"))
    }

    pub(super) fn missing(field: &FieldInfo) -> Self {
        Self::new("required field is missing, or has an unknown value").within(field)
    }

    pub(super) fn within(mut self, field: &FieldInfo) -> Self {
        let dot = if self.path.is_empty() { "" } else { "." };
        self.path = format!("{}{dot}{}", field.name(), self.path);
        self
    }
}

/// A message of Mesos. [`Encoding`](super::Encoding) encodes and decodes it.
pub trait Message {
    fn schema(&self) -> &'static [FieldInfo];
    fn field(&self, number: u32) -> Option<&dyn Field>;
    /// Most fields are absent, and cost nearly nothing here.
    fn write_protobuf(&self, out: &mut Vec<u8>);
    fn field_mut(&mut self, number: u32) -> Option<&mut dyn Field>;
}

pub struct FieldInfo {
    pub number: u32,
    pub identifier: &'static str,
    pub is_required: bool,
}

impl FieldInfo {
    pub fn name(&self) -> &'static str {
        self.identifier.strip_prefix("r#").unwrap_or(self.identifier)
    }
}

/// One value on its way out.
#[derive(Clone, Copy)]
pub enum View<'a> {
    Bool(bool),
    Signed(i64),
    Unsigned(u64),
    Double(f64),
    Text(&'a str),
    Bytes(&'a [u8]),
    Enum(u64, &'static str),
    Message(&'a dyn Message),
}

/// One value on its way in.
#[derive(Clone, Copy)]
pub enum Input<'a> {
    Varint(u64),
    Fixed64(u64),
    Delimited(&'a [u8]),
    Json(&'a serde_json::Value),
}

impl Input<'_> {
    pub fn fill(self, message: &mut dyn Message) -> Result<(), DecodeError> {
        match self {
            Input::Delimited(bytes) => super::protobuf::read(bytes, message),
            Input::Json(serde_json::Value::Object(object)) => super::json::read(object, message),
            _ => Err(DecodeError::expected("an object")),
        }
    }
}

/// `Ok(None)` is an unknown value of an enum, which counts as absent.
pub type Read<T> = Result<Option<T>, DecodeError>;

pub trait Value: Sized {
    fn view(&self) -> View<'_>;
    fn read(input: Input<'_>) -> Read<Self>;
}

/// What a field holds.
pub enum Content<'a> {
    Absent,
    One(View<'a>),
    List(Vec<View<'a>>),
    Map(&'a BTreeMap<String, Scalar>),
}

pub trait Field {
    fn content(&self) -> Content<'_>;
    /// Returns whether the field took a value.
    fn merge(&mut self, input: Input<'_>) -> Result<bool, DecodeError>;
}

pub trait Presence {
    const IS_REQUIRED: bool = false;
}

impl<T: Value> Presence for T {
    const IS_REQUIRED: bool = true;
}
impl<T: Value> Presence for Option<T> {}
impl<T: Value> Presence for Vec<T> {}
impl Presence for BTreeMap<String, Scalar> {}

impl<T: Value> Field for T {
    fn content(&self) -> Content<'_> {
        Content::One(self.view())
    }

    fn merge(&mut self, input: Input<'_>) -> Result<bool, DecodeError> {
        let Some(value) = T::read(input)? else { return Ok(false) };
        *self = value;
        Ok(true)
    }
}

impl<T: Value> Field for Option<T> {
    fn content(&self) -> Content<'_> {
        match self {
            Some(value) => Content::One(value.view()),
            None => Content::Absent,
        }
    }

    fn merge(&mut self, input: Input<'_>) -> Result<bool, DecodeError> {
        *self = T::read(input)?;
        Ok(self.is_some())
    }
}

impl<T: Value> Field for Vec<T> {
    fn content(&self) -> Content<'_> {
        let mut views = Vec::with_capacity(self.len());
        for item in self {
            views.push(item.view());
        }
        if views.is_empty() { Content::Absent } else { Content::List(views) }
    }

    fn merge(&mut self, input: Input<'_>) -> Result<bool, DecodeError> {
        for item in items(input, self.len())? {
            if let Some(item) = T::read(item)? {
                self.push(item);
            }
        }
        Ok(true)
    }
}

/// A list is an array in JSON, and one field for each item in protobuf.
fn items(input: Input<'_>, present: usize) -> Result<impl Iterator<Item = Input<'_>>, DecodeError> {
    let (array, single) = match input {
        Input::Json(serde_json::Value::Array(items)) => (items.as_slice(), None),
        Input::Json(_) => return Err(DecodeError::expected("an array")),
        item => ([].as_slice(), Some(item)),
    };
    if present + array.len() + usize::from(single.is_some()) > ITEMS_MAX {
        return Err(DecodeError::expected(&format!("at most {ITEMS_MAX} items")));
    }
    Ok(array.iter().map(Input::Json).chain(single))
}

messages! {
    /// An entry of a map in protobuf.
    MapEntry { 1 key: String, 2 value: Scalar }
}

impl Field for BTreeMap<String, Scalar> {
    fn content(&self) -> Content<'_> {
        if self.is_empty() { Content::Absent } else { Content::Map(self) }
    }

    fn merge(&mut self, input: Input<'_>) -> Result<bool, DecodeError> {
        if let Input::Json(serde_json::Value::Object(entries)) = input {
            for (key, value) in entries {
                self.extend(Scalar::read(Input::Json(value))?.map(|value| (key.clone(), value)));
            }
        } else {
            self.extend(MapEntry::read(input)?.map(|entry| (entry.key, entry.value)));
        }
        Ok(true)
    }
}

impl<T: Value> Value for Box<T> {
    fn view(&self) -> View<'_> {
        T::view(self)
    }

    fn read(input: Input<'_>) -> Read<Self> {
        Ok(T::read(input)?.map(Box::new))
    }
}
