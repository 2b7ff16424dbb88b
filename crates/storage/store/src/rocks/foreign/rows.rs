//! Checks that the plain values of another program's database are all of its data.

use std::ffi::{CString, c_char, c_int};
use std::os::unix::ffi::OsStrExt;

use super::{ForeignDatabase, ForeignError, OPEN_FILES_MAX};

const DETAIL_BYTES_MAX: usize = 1024;
const COMPLETE: c_int = 0;
const WIDE_COLUMNS: c_int = 1;
const OPERANDS: c_int = 2;

unsafe extern "C" {
    fn breccia_verify_foreign_rows(
        path: *const c_char,
        family: *const c_char,
        open_files_max: c_int,
        detail: *mut c_char,
        length: *mut usize,
    ) -> c_int;
}

impl ForeignDatabase {
    /// Reads every row, and checks that [`ForeignDatabase::read`] would return all of it.
    ///
    /// # Errors
    /// [`ForeignError::WideColumns`], [`ForeignError::UnmergedOperands`] or
    /// [`ForeignError::Unreadable`].
    pub fn verify_rows(&self) -> Result<(), ForeignError> {
        let c_string = |bytes: &[u8]| {
            CString::new(bytes).map_err(|it| ForeignError::Unreadable { detail: it.to_string() })
        };
        let path = c_string(self.database.path().as_os_str().as_bytes())?;
        let family = c_string(self.family.as_bytes())?;
        let mut detail = vec![0_u8; DETAIL_BYTES_MAX];
        let mut length = detail.len();
        // SAFETY: both names are C strings, and the function writes at most `length` bytes.
        let outcome = unsafe {
            breccia_verify_foreign_rows(
                path.as_ptr(),
                family.as_ptr(),
                OPEN_FILES_MAX,
                detail.as_mut_ptr().cast(),
                &raw mut length,
            )
        };
        detail.truncate(length);
        match outcome {
            COMPLETE => Ok(()),
            WIDE_COLUMNS => {
                Err(ForeignError::WideColumns { key: detail.escape_ascii().to_string() })
            }
            OPERANDS => Err(ForeignError::UnmergedOperands),
            _ => Err(ForeignError::Unreadable { detail: String::from_utf8_lossy(&detail).into() }),
        }
    }
}
