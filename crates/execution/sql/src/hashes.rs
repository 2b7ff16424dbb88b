//! `md5` and `sha256`, which return the hash of text or bytes as hexadecimal text.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray, StringArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use md5::Md5;
use sha2::{Digest, Sha256};

pub(crate) fn functions() -> [Arc<ScalarUDF>; 2] {
    [Algorithm::Md5, Algorithm::Sha256].map(|algorithm| {
        let signature = Signature::any(1, Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(HexDigest { algorithm, signature }))
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum Algorithm {
    Md5,
    Sha256,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct HexDigest {
    algorithm: Algorithm,
    signature: Signature,
}

impl ScalarUDFImpl for HexDigest {
    fn name(&self) -> &str {
        match self.algorithm {
            Algorithm::Md5 => "md5",
            Algorithm::Sha256 => "sha256",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match types {
            [it] if it.is_string() || it.is_binary() || it.is_null() => Ok(DataType::Utf8),
            _ => plan_err!("{} takes text or bytes; cast the argument to varchar", self.name()),
        }
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [input] = take_function_args(self.name(), call.args)?;
        let input = input.cast_to(&DataType::Binary, None)?.to_array(1)?;
        let hash = |bytes: &[u8]| match self.algorithm {
            Algorithm::Md5 => hex::encode(Md5::digest(bytes)),
            Algorithm::Sha256 => hex::encode(Sha256::digest(bytes)),
        };
        let hashes: StringArray = input.as_binary::<i32>().iter().map(|it| it.map(hash)).collect();
        Ok(ColumnarValue::Array(Arc::new(hashes)))
    }
}
