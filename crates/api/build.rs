//! Compiles the `.proto` files without `protoc`.

use std::error::Error;
use std::path::PathBuf;

const FILES: [&str; 18] = [
    "breccia/v1/key_value.proto",
    "breccia/v1/multiplex.proto",
    "breccia/v1/tables.proto",
    "breccia/v1/import.proto",
    "breccia/v1/changes.proto",
    "breccia/v1/replacement.proto",
    "breccia/v1/admin.proto",
    "breccia/v1/operations.proto",
    "breccia/v1/maintenance.proto",
    "breccia/v1/inventory.proto",
    "breccia/v1/splits.proto",
    "breccia/v1/statistics.proto",
    "breccia/v1/backups.proto",
    "breccia/v1/service_admin.proto",
    "breccia/v1/service_calls.proto",
    "breccia/v1/sql.proto",
    "breccia/v1/functions.proto",
    "breccia/v1/access.proto",
];

/// The messages that REST and `--json` serialize as JSON, under their protobuf field names.
const AS_JSON: [&str; 92] = [
    "NodeStatus",
    "MemoryStatus",
    "ShardStatus",
    "NodeMetrics",
    "NodesResponse",
    "NodeSummary",
    "ShardsResponse",
    "Shard",
    "Replica",
    "DoctorResponse",
    "Finding",
    "UpgradeResponse",
    "NodeVersion",
    "NodeName",
    "PlanResponse",
    "PlannedMove",
    "LoadReport",
    "LeaderLoad",
    "LoadAction",
    "StuckShard",
    "SafeToStopResponse",
    "MaintenanceResponse",
    "MaintenancePeriod",
    "RecoverResponse",
    "RecoveredShard",
    "RecoveryBackup",
    "StepDownResponse",
    "CheckResponse",
    "CheckedReplica",
    "SplitResponse",
    "NewShard",
    "SplitStatusResponse",
    "BlockedSplit",
    "MissingPart",
    "StatsResponse",
    "TableStats",
    "Contents",
    "ShardContents",
    "LargeKey",
    "CompactResponse",
    "CompactedReplica",
    "SlowRequestsResponse",
    "SlowRequest",
    "StageTime",
    "BusyKeysResponse",
    "BusyKey",
    "ConnectionsResponse",
    "ClientConnection",
    "InterruptResponse",
    "StartBackupResponse",
    "BackupStatusResponse",
    "BackupSchedule",
    "RunningBackup",
    "CompletedBackup",
    "FailedBackup",
    "RestoreDrill",
    "ListBackupsResponse",
    "StoredBackup",
    "UnusableBackup",
    "SetScheduleResponse",
    "StartDrillResponse",
    "CancelBackupResponse",
    "PinBackupResponse",
    "VerifyBackupResponse",
    "StoredCall",
    "FailedShard",
    "ListCallsResponse",
    "ChangeCallsResponse",
    "ResumeEffectsResponse",
    "SchemaConflict",
    "CheckReleaseResponse",
    "AcceptConflictResponse",
    "DescribedCall",
    "WorkflowStep",
    "DescribeCallsResponse",
    "FinishedCall",
    "CallHistoryResponse",
    "RetryMethodResponse",
    "MethodFault",
    "MethodFaultsResponse",
    "TableSchema",
    "SchemaColumn",
    "SchemaCheck",
    "SchemaUnique",
    "TableIndex",
    "CreateIndexResponse",
    "ListIndexesResponse",
    "DropIndexResponse",
    "QueryColumn",
    "StatementResult",
    "ListPassesResponse",
    "TablePass",
];

/// The fields whose JSON form differs from their protobuf form, each with its serializer. The
/// server's `rest/openapi/messages.rs` describes these forms, and the flattened fields.
const SERIALIZED_WITH: [(&str, &str); 9] = [
    ("TablePass.id", "digits"),
    ("StatementResult.rows", "documents"),
    ("Replica.role", "null_if_empty"),
    ("Finding.severity", "severity"),
    ("TableIndex.state", "index_state"),
    ("StoredCall.request", "document"),
    ("LargeKey.key", "octets"),
    ("BusyKey.key", "octets"),
    ("SlowRequest.key", "optional_octets"),
];

/// The fields whose own fields appear directly in the enclosing JSON object.
const FLATTENED: [&str; 2] = ["DescribedCall.call", "RetryMethodResponse.calls"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).include_source_info(true).open_files(FILES)?;

    let set = PathBuf::from(std::env::var("OUT_DIR")?).join("breccia.bin");
    std::fs::write(set, compiler.encode_file_descriptor_set())?;
    let mut build = tonic_prost_build::configure().bytes(".breccia.v1");
    for message in AS_JSON {
        let message = format!(".breccia.v1.{message}");
        build = build.type_attribute(message, "#[derive(serde::Serialize)]");
    }
    for (field, with) in SERIALIZED_WITH {
        let attribute = format!(r#"#[serde(serialize_with = "crate::json::{with}")]"#);
        build = build.field_attribute(format!(".breccia.v1.{field}"), attribute);
    }
    for field in FLATTENED {
        build = build.field_attribute(format!(".breccia.v1.{field}"), "#[serde(flatten)]");
    }
    Ok(build.compile_fds(compiler.file_descriptor_set())?)
}
