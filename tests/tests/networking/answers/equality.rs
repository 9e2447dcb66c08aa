//! Compares what containers are answered with what the resolver answers the node itself, while the directory changes.

use hickory_proto::op::{Message, ResponseCode};
use proptest::{
    collection::vec,
    option,
    prelude::*,
    sample::{Index, select},
    test_runner::{Config, TestRunner},
};
use warren_proto::v1;
use warren_tests::query;

use super::{
    A, AAAA, TXT,
    node::{By, DOMAIN, Node, ask, client, service},
};

/// Few names, so that each is often changed, removed and asked for afterwards. The last is as long as a label can be.
const NAMES: [&str; 6] =
    ["web", "web-1", "vip", "warren", "a-z", "abcdefghijklmnopqrstuvwxyz-0123456789-abcdefghijklmnopqrstuvwxy"];
const OF_STACKS: [&str; 3] = ["prod/web", "prod/warren", "example/a-z"];

fn services() -> impl Strategy<Value = Vec<v1::ServiceEntry>> {
    // Around the numbers of addresses that fit into 512 and 1232 bytes.
    let replicas = prop_oneof![4 => 0..4_u32, 1 => 14..19_u32, 1 => 26..44_u32, 1 => 70..78_u32];
    let shape = option::weighted(0.8, (0..3_u8, replicas, any::<[bool; 3]>()));
    vec(shape, NAMES.len() + OF_STACKS.len()).prop_map(|shapes| {
        let entries = NAMES.into_iter().chain(OF_STACKS).zip(shapes).filter_map(|(name, shape)| {
            let (network, replicas, [is_virtual, has_v6, is_healthy]) = shape?;
            let mut entry = service(name, network, replicas);
            if is_virtual {
                entry.set_endpoint_mode(v1::EndpointMode::Vip);
            }
            for endpoint in &mut entry.endpoints {
                endpoint.addresses.extend(has_v6.then(|| format!("fd00::{network}:{}", endpoint.slot)));
                endpoint.healthy = is_healthy || endpoint.slot > 1;
            }
            Some(entry)
        });
        entries.collect()
    })
}

fn name() -> impl Strategy<Value = String> {
    let form = select(vec!["*", "*", "*", "*", "*-1", "*-3", "vip.*", "1of*", "x.*"]);
    let domain = select(vec!["", "", ".*", ".*", ".*", ".*.*", ".example", ".x*", ".prod", ".prod.*", ".example.*"]);
    (select(NAMES.to_vec()), form, domain, any::<u128>()).prop_map(|(service, form, domain, upper)| {
        let name = (form.replace('*', service) + &domain.replace('*', DOMAIN)).to_ascii_lowercase();
        let cased = name.char_indices().map(|(i, c)| if (upper >> i) & 1 == 1 { c.to_ascii_uppercase() } else { c });
        cased.collect()
    })
}

/// An OPT record, perhaps with the flag DO and a cookie.
fn edns() -> impl Strategy<Value = Vec<u8>> {
    (prop_oneof![0..1300_u16, any::<u16>()], any::<[bool; 2]>()).prop_map(|(payload, [is_secure, has_cookie])| {
        let options: &[u16] = if has_cookie { &[12, 10, 8, 1, 2, 3, 4] } else { &[0] };
        let words = [&[41, payload, 0, u16::from(is_secure) << 15][..], options].concat();
        [0].into_iter().chain(words.into_iter().flat_map(u16::to_be_bytes)).collect()
    })
}

/// A request, and whether it is sure to be a plain query for addresses.
fn request() -> impl Strategy<Value = (Vec<u8>, bool)> {
    /// All flags except QR, the opcode and TC.
    const HARMLESS: u16 = 0x05ff;
    let damage = option::weighted(0.3, (any::<Index>(), 0..10_u8));
    let parts = (any::<[u16; 2]>(), name(), select(vec![A, A, A, AAAA, AAAA, TXT]), option::of(edns()), damage);
    parts.prop_map(|([id, flags], name, kind, edns, damage)| {
        let mut bytes = query(id, &name, kind);
        bytes[2..4].copy_from_slice(&(flags & HARMLESS).to_be_bytes());
        bytes[11] = edns.is_some().into();
        bytes.extend(edns.unwrap_or_default());
        match damage.map(|(at, how)| (at.index(bytes.len()), how)) {
            Some((at, bit @ 0..8)) => bytes[at] ^= 1 << bit,
            Some((at, 8)) => bytes.truncate(at.max(12)),
            Some(_) => bytes.push(0),
            None => {}
        }
        // Responses get no answer.
        bytes[2] &= 0x7f;
        (bytes, kind != TXT && damage.is_none() && !name.eq_ignore_ascii_case(DOMAIN))
    })
}

/// Decodes an answer, and undoes its random order, which also decides what a truncated one contains.
fn decoded(answer: &[u8]) -> Message {
    let mut message = Message::from_vec(answer).expect("a DNS message");
    message.answers.sort_by_cached_key(|record| record.data.ip_addr());
    if message.metadata.truncation {
        message.answers.clear();
    }
    message
}

#[test]
fn the_kernel_answers_as_the_resolver_does() {
    let node = Node::start("answers-equal", u32::MAX);
    let (container, host) = (node.client(0), client());
    let config = Config { cases: 40, max_shrink_iters: 200, failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(config).run(&(services(), vec(request(), 100)), |(services, requests)| {
        node.set_services(services);
        for (request, is_plain) in requests {
            let ((by, answer), (_, expected)) = (ask(&container, &request), ask(&host, &request));
            prop_assert_eq!(&answer[..12], &expected[..12], "the header for {:x?}", request);
            if by == By::Agent && !is_plain {
                continue;
            }
            prop_assert_eq!(answer.len(), expected.len(), "the size for {:x?}", request);
            let (message, expected) = (decoded(&answer), decoded(&expected));
            prop_assert_eq!(message.to_string(), expected.to_string(), "for {:x?}", request);
            let is_whole = expected.metadata.response_code == ResponseCode::NoError && !expected.metadata.truncation;
            prop_assert_eq!(by == By::Kernel, is_whole, "{:?} has answered {}", by, message);
        }
        Ok(())
    });
    outcome.unwrap_or_else(|error| panic!("{error}"));
}
