use std::path::Path;

use super::*;

const HEAD: &str = "syntax = \"proto3\";\npackage shop.v1;\nimport \"breccia/options.proto\";\n";
const MESSAGES: &str = "message Order { string customer = 1; repeated string notes = 2; }
message Batch { string shop = 1; repeated Order orders = 2; }
message Reservation { string article = 1; uint64 pieces = 2; optional string store = 3; Order order = 4;
  repeated string tags = 5; double price = 6; bytes type = 7; }
message Level { uint64 free = 1; }
";

fn compiled(service: &str) -> Result<String, String> {
    compiled_as("shop.v1", &format!("{HEAD}{service}\n{MESSAGES}"))
}

fn compiled_as(package: &str, text: &str) -> Result<String, String> {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("stock.proto");
    std::fs::write(&file, text).expect("writes");
    let out = folder.path().join("out");
    compile_into(Program::Service, &[&file], folder.path(), &out)
        .map_err(|error| error.to_string())?;
    Ok(std::fs::read_to_string(out.join(format!("{package}.rs"))).expect("the code"))
}

#[test]
fn a_service_becomes_a_trait_a_client_and_a_server_of_a_line_per_method() {
    let code = compiled(
        "// The stock of a shop.
service Stock {
  // Sets pieces aside.
  rpc Reserve(Reservation) returns (Level) { option (breccia.write).key = \"article\"; }
  rpc Get(Reservation) returns (Level) { option (breccia.read).key = \"store, order.customer, type\"; }
  rpc All(Level) returns (Level) { option (breccia.reduce) = {}; }
  rpc Load(stream Reservation) returns (Level) { option (breccia.write).key = \"article\"; }
  rpc Watch(Reservation) returns (stream Level) { option (breccia.read).key = \"article\"; }
  rpc Note(Batch) returns (Level) {
    option (breccia.write) = { key: \"shop, orders.customer\" buckets: 16 };
  }
  rpc Watchers(Reservation) returns (Level) {
    option (breccia.route) = { key: \"article\" repeatable: true };
  }
  rpc Next(Level) returns (Level) { option (breccia.here) = {}; }
  rpc Tagged(Reservation) returns (Level) { option (breccia.read).key = \"tags\"; }
  rpc Follow(Reservation) returns (stream Level) { option (breccia.watch).method = \"Get\"; }
  rpc Release(Reservation) returns (Level) {
    option (breccia.write) = { key: \"article\" internal: true wait: true formerly: \"Free\" };
  }
  rpc Ship(Order) returns (Level) { option (breccia.effect) = { timeout: \"2m\" attempts: 3 }; }
}",
    );
    let code = code.expect("compiles");
    let own = code.get(code.find("\n/// The stock of a shop.").expect("our part")..).expect("it");
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/stock.rs");
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        std::fs::write(&fixture, own).expect("writes");
    }
    assert_eq!(own, std::fs::read_to_string(fixture).expect("the fixture"));
}

#[test]
fn a_program_that_only_calls_a_service_needs_only_the_client() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("stock.proto");
    let service = "service Stock { rpc Get(Order) returns (Level) { option (breccia.read).key = \"customer\"; } }";
    std::fs::write(&file, format!("{HEAD}{service}\n{MESSAGES}")).expect("writes");
    compile_into(Program::Client, &[&file], folder.path(), folder.path()).expect("compiles");
    let code = std::fs::read_to_string(folder.path().join("shop.v1.rs")).expect("the code");
    assert!(code.contains("pub struct StockClient(pub ::breccia_client::Client);"), "{code}");
    assert!(!code.contains("::breccia::"), "{code}");
}

#[test]
fn a_mistake_is_told_with_file_line_and_remedy() {
    let method = |option: &str| {
        format!("service Stock {{\n  rpc Get(Reservation) returns (Level) {{ {option} }}\n}}")
    };
    let key = |key: &str| method(&format!("option (breccia.read).key = \"{key}\";"));
    for (service, expected) in [
        (
            method(""),
            "stock.proto:5: Get: specify where the method runs: option (breccia.write).key",
        ),
        (
            key(""),
            "the method has no key: name a field of Reservation (available fields: article, pieces",
        ),
        (key("shelf"), "Reservation has no field \"shelf\" for the key (available fields: article"),
        (key("order"), "the key \"order\" is a message: name one of its fields"),
        (key("order.shelf"), "Order has no field \"shelf\""),
        (key("article.x"), "the key \"article.x\" goes through a field that is not a message"),
        (
            key("order.notes"),
            "goes through \"notes\", which is a map or a nested repeated field: only a repeated \
             field",
        ),
        (key("price"), "\"price\" cannot be a key: use a string, bytes or an integer"),
        (
            method("option (breccia.read).key = \"article\"; option (breccia.reduce) = {};"),
            "several options specify where the method runs: keep only one",
        ),
        (
            method("option (breccia.reduce).partial = \"Sketch\";"),
            "there is no message \"Sketch\" in the package shop.v1",
        ),
    ] {
        let error = compiled(&service).expect_err("a mistake");
        assert!(error.contains(expected), "{error}\nshould say: {expected}");
        assert!(error.contains("stock.proto:5: "), "{error}");
    }
    for streaming in [
        "rpc Get(stream Reservation) returns (Level) { option (breccia.read).key = \"article\"; }",
        "rpc Get(Reservation) returns (stream Level) { option (breccia.write).key = \"article\"; }",
    ] {
        let error = compiled(&format!("service Stock {{ {streaming} }}")).expect_err("a stream");
        assert!(
            error.contains("only a write method can accept a stream, and only a read"),
            "{error}"
        );
    }
    let broken =
        compiled("service Stock { rpc Get(Nothing) returns (Level); }").expect_err("broken");
    assert!(broken.contains("stock.proto") && broken.contains("Nothing"), "{broken}");
}

#[test]
fn a_misused_option_is_reported_with_its_remedy() {
    const GET: &str =
        "rpc Get(Order) returns (Level) { option (breccia.read).key = \"customer\"; }";
    let keyed =
        |kind: &str, more: &str| format!("(breccia.{kind}) = {{ key: \"customer\" {more} }}");
    let effect = |settings: &str| format!("(breccia.effect) = {{ {settings} }}");
    let watch = |method: &str| format!("(breccia.watch).method = \"{method}\"");
    let (single, stream) = ("(Order) returns (Level)", "(Order) returns (stream Level)");
    for (messages, option, expected) in [
        (single, keyed("read", "wait: true"), "could wait for: remove `wait`"),
        (single, keyed("read", "formerly: \"Old\""), "never scheduled: remove `formerly`"),
        (stream, keyed("read", "internal: true"), "returns a stream: remove `internal`"),
        ("(stream Order) returns (Level)", keyed("write", "wait: true"), "a single request"),
        (single, keyed("write", "formerly: \"Get\""), "still has a method of that name"),
        (single, keyed("write", "formerly: \"A, B\""), "it is not a method name"),
        (single, keyed("write", "formerly: [\"A\", \"A\"]"), "already a former name of Other"),
        (stream, "(breccia.effect) = {}".to_owned(), "only a write method can accept a stream"),
        (single, effect("timeout: \"90\""), "`timeout` is \"90\": give a positive whole number"),
        (single, effect("retry_for: \"0s\""), "`retry_for` is \"0s\""),
        (single, effect("retry_delay: \"2m\" retry_delay_max: \"500ms\""), "must not exceed"),
        (single, effect("concurrency: 4097"), "must be 1 to 4096"),
        (single, watch("Get"), "a watch accepts one request and returns a stream"),
        (stream, watch("Got"), "single response (available methods: Get)"),
        (stream, watch("Other"), "cannot watch \"Other\""),
        (
            "(Batch) returns (stream Level)",
            watch("Get"),
            "declare it as `rpc Other(Order) returns (stream Level)`",
        ),
    ] {
        let service =
            format!("service Stock {{ {GET}\nrpc Other{messages} {{ option {option}; }} }}");
        let error = compiled(&service).expect_err(expected);
        assert!(error.starts_with("stock.proto:5: Other: ") && error.contains(expected), "{error}");
    }
}

#[test]
fn files_as_people_write_them_are_taken_or_refused_with_the_cause() {
    let service =
        "service Stock { rpc All(Level) returns (Level) { option (breccia.reduce) = {}; } }
message Level { uint64 free = 1; }";
    let import = "import \"breccia/options.proto\";";
    let text = |package: &str| format!("syntax = \"proto3\";\n{package}\n{import}\n{service}");
    for package in ["shop", "myShop.v1", "acme.type.v1"] {
        let code =
            compiled_as(package, &text(&format!("package {package};").replace('\n', "\r\n")));
        assert!(code.expect("compiles").contains("pub trait Stock"), "{package}");
    }
    let no_package = compiled_as("", &text("")).expect_err("no package");
    assert!(no_package.contains("the file has no package: declare one"), "{no_package}");
    let marked = compiled_as("a", &format!("\u{feff}{}", text("package a;"))).expect_err("a mark");
    assert!(marked.contains("the file starts with a byte order mark"), "{marked}");

    let well_known = compiled(
        "import \"google/protobuf/empty.proto\";
import \"google/protobuf/timestamp.proto\";
message At { google.protobuf.Timestamp time = 1; }
service Stock {
  rpc All(google.protobuf.Empty) returns (At) { option (breccia.reduce) = {}; }
  rpc Close(Order) returns (google.protobuf.Empty) { option (breccia.write).key = \"customer\"; }
}",
    );
    let code = well_known.expect("compiles");
    assert!(
        code.contains("fn all(&self, view: &::breccia::Snapshot<'_>, request: ()) ->"),
        "{code}"
    );
    assert!(code.contains("request: Order) -> ::breccia::Result<()>;"), "{code}");
}

#[test]
fn files_of_one_package_and_folder_make_one_module_and_other_packages_are_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let own = folder.path().join("shop/v1");
    std::fs::create_dir_all(&own).expect("a folder");
    let write = |name: &str, text: &str| {
        let file = own.join(name);
        std::fs::write(&file, format!("{HEAD}{text}")).expect("writes");
        file
    };
    let service = |name: &str| {
        format!(
            "service {name} {{ rpc Get(Level) returns (Level) {{ option (breccia.reduce) = {{}}; }} }}"
        )
    };
    write("level.proto", "message Level { uint64 free = 1; }");
    let import = "import \"shop/v1/level.proto\";\n";
    let files = [
        write("stock.proto", &format!("{import}{}", service("Stock"))),
        write("admin.proto", &format!("{import}{}", service("Admin"))),
    ];
    let out = folder.path().join("out");
    compile_into(Program::Service, &files, folder.path(), &out).expect("compiles");
    let code = std::fs::read_to_string(out.join("shop.v1.rs")).expect("the code");
    for expected in ["pub trait Stock:", "pub trait Admin:", "pub struct Level"] {
        assert_eq!(code.matches(expected).count(), 1, "{expected}");
    }
    let price = "syntax = \"proto3\";\npackage money;\nmessage Price { uint64 cents = 1; }";
    std::fs::write(folder.path().join("money.proto"), price).expect("writes");
    let text = "import \"money.proto\";\nmessage Level { money.Price price = 1; }\n";
    let mixed = write("mixed.proto", &format!("{text}{}", service("Mixed")));
    let refused =
        compile_into(Program::Service, &[mixed], folder.path(), &out).expect_err("two packages");
    let expected = "shop/v1/mixed.proto: Level.price has the type money.Price: a service can use \
                    only types from its own package";
    assert!(refused.to_string().contains(expected), "{refused}");
}
