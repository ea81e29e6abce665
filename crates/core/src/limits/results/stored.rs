//! The stored layout of a result. Absent trailing fields are left out, so that it keeps the bytes that older releases
//! wrote.

use serde::{Serialize, Serializer, ser::SerializeTuple};

use super::{BanOrShadowStatus, ItemResult};

impl Serialize for ItemResult {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_given =
            [self.more_after_us.is_some(), self.usage.is_some(), self.ban_or_shadow != BanOrShadowStatus::None];
        let length = is_given.iter().rposition(|is_given| *is_given).map_or(7, |last| 8 + last);
        let mut fields = serializer.serialize_tuple(length)?;
        fields.serialize_element(&self.allowed)?;
        fields.serialize_element(&self.exempt)?;
        fields.serialize_element(&self.limit)?;
        fields.serialize_element(&self.remaining)?;
        fields.serialize_element(&self.retry_after_us)?;
        fields.serialize_element(&self.reset_after_us)?;
        fields.serialize_element(&self.window_us)?;
        if length > 7 {
            fields.serialize_element(&self.more_after_us)?;
        }
        if length > 8 {
            fields.serialize_element(&self.usage)?;
        }
        if length > 9 {
            fields.serialize_element(&self.ban_or_shadow)?;
        }
        fields.end()
    }
}
