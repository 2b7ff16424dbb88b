//! The commands for operators and monitoring tools.

use anyhow::Result;

use super::Fixture;

#[tokio::test]
async fn latency_reports_slow_requests_and_its_reset_keeps_the_slow_log() -> Result<()> {
    let server = Fixture::start().await?;
    let mut client = server.connect().await?;
    for micros in [0, -1] {
        client
            .expect(format!("CONFIG SET slowlog-log-slower-than {micros}\r\n"), "+OK\r\n")
            .await?;
    }
    client.expect("LATENCY RESET fork\r\nLATENCY HISTORY fork\r\n", ":0\r\n*0\r\n").await?;
    client.expect("LATENCY LATEST\r\n", "*1\r\n*4\r\n$7\r\ncommand\r\n").await?;
    let (second, millis) = (client.line().await?, client.line().await?);
    assert_eq!(client.line().await?, millis);
    let history = format!("*1\r\n*2\r\n{second}\r\n{millis}\r\n");
    client.expect("LATENCY HISTORY command\r\n", &history).await?;
    client
        .expect("LATENCY RESET\r\nLATENCY LATEST\r\nSLOWLOG LEN\r\n", ":1\r\n*0\r\n:1\r\n")
        .await?;
    server.end().await
}

#[tokio::test]
async fn memory_statistics_are_available_in_a_transaction() -> Result<()> {
    let server = Fixture::start().await?;
    let mut client = server.connect().await?;
    client.expect("MULTI\r\nMEMORY STATS\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*1\r\n*10\r\n").await?;
    assert_eq!(client.bulk().await?, "total.allocated");
    client.line().await?;
    assert_eq!(client.bulk().await?, "breccia.memory-budget");
    assert!(client.line().await?[1..].parse::<u64>()? > 0);
    server.end().await
}

#[tokio::test]
async fn a_command_without_a_meaning_here_fails_and_names_its_replacement() -> Result<()> {
    let server = Fixture::start().await?;
    let mut client = server.connect().await?;
    for (command, replacement) in [
        ("BGSAVE SCHEDULE", "breccia backup now"),
        ("LASTSAVE", "breccia backup list"),
        ("CLIENT PAUSE 10 WRITE", "breccia step-down"),
        ("LATENCY DOCTOR", "breccia slow"),
    ] {
        client.send(format!("{command}\r\n")).await?;
        let reply = client.line().await?;
        assert!(reply.starts_with("-ERR") && reply.contains(replacement), "{reply}");
    }
    server.end().await
}
