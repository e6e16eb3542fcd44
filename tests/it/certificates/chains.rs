//! The chains that users add.

use platformd::transport::CheckedChain;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

struct Signed {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

fn start_of(year: i32) -> i64 {
    date_time_ymd(year, 1, 1).unix_timestamp()
}

fn signed(name: &str, until: i32, by: Option<&Signed>) -> Signed {
    let (key, mut params) =
        (KeyPair::generate().unwrap(), CertificateParams::new([name.to_owned()]).unwrap());
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_after, params.is_ca) =
        (date_time_ymd(until, 1, 1), IsCa::Ca(BasicConstraints::Unconstrained));
    let certificate = by.map_or_else(|| params.self_signed(&key), |by| params.signed_by(&key, &by.issuer));
    Signed { pem: certificate.unwrap().pem(), issuer: Issuer::new(params, key) }
}

#[test]
fn sorts_chain_and_names_issuers_that_are_missing_wrong_or_expired() {
    let root = signed("root", 2050, None);
    let (issuer, namesake) = (signed("issuer", 2035, Some(&root)), signed("issuer", 2035, Some(&root)));
    let leaf = signed("shop.test", 2040, Some(&issuer));
    let check = |chain: &[&Signed], year| {
        let chain: String = chain.iter().map(|it| it.pem.as_str()).collect();
        CheckedChain::parse(&chain, &leaf.issuer.key().serialize_pem(), start_of(year))
            .map_err(|it| it.to_string())
    };
    let sorted = check(&[&root, &issuer, &leaf], 2030).unwrap();
    assert_eq!(sorted.certificate.chain, [leaf.pem.as_str(), &issuer.pem, &root.pem].concat());
    assert_eq!((sorted.warning, sorted.certificate.not_after), (None, start_of(2035)));
    assert!(check(&[&leaf], 2030).unwrap().warning.unwrap().contains("lacks the issuer 'CN=issuer'"));
    for (chain, year, expected) in [
        ([&leaf, &namesake], 2030, "not that of the issuer 'CN=issuer'"),
        ([&leaf, &root], 2030, "not that of the issuer"),
        ([&leaf, &issuer], 2036, "has expired"),
        ([&issuer, &root], 2030, "does not belong"),
    ] {
        let error = check(&chain, year).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}
