//! Resumption of TLS between proxies.

use std::io;

use platformd::transport::PeerSecurity;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional, duplex};

/// Returns the number of bytes that the server has sent, if it has accepted the client.
async fn call(client: &PeerSecurity, server: &PeerSecurity) -> io::Result<u64> {
    let ((near, mut left), (mut right, far)) = (duplex(1 << 16), duplex(1 << 16));
    let ask = async { client.connect(1, near).await?.read_u8().await };
    let answer = async { server.accept(far).await?.write_u8(1).await };
    let (_, answered, sent) =
        tokio::join!(ask, answer, async move { copy_bidirectional(&mut left, &mut right).await });
    answered.map(|()| sent.unwrap().1)
}

#[tokio::test]
async fn resumes_sessions_only_while_their_key_is_in_use() {
    let [client, server, restarted, rekeyed] = [1, 1, 1, 2].map(|key| PeerSecurity::new([key; 32]).unwrap());
    let full = call(&client, &server).await.unwrap();
    for _ in 0..3 {
        assert!(call(&client, &server).await.unwrap() < full);
    }
    assert_eq!(call(&client, &restarted).await.unwrap(), full);
    assert!(call(&client, &rekeyed).await.is_err());
}
