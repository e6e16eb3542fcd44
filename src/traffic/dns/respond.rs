//! Turns a DNS message with a question into the response.

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::DNSClass;
use hickory_proto::serialize::binary::{BinEncodable as _, BinEncoder};

use super::lookup::{Answer, Question};
use platformd_core::endpoints::Catalog;

/// Largest response over UDP. Source: DNS Flag Day 2020; larger packets may be fragmented and lost.
const UDP_BYTES_MAX: u16 = 1232;

/// Largest response over UDP to clients that advertise no EDNS size. Source: RFC 1035, 2.3.4.
const UDP_BYTES_DEFAULT: u16 = 512;

/// Size of the smallest answer: an address with a compressed name.
const ANSWER_BYTES_MIN: usize = 16;

const HEADER_BYTES: usize = 12;
/// Byte offset and bit mask of the header flag that marks a truncated response.
const TRUNCATION: (usize, u8) = (2, 0x02);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// `None` if the message is not a question. `ttl` is in seconds.
pub(super) fn respond(catalog: &Catalog, message: &[u8], transport: Transport, ttl: u32) -> Option<Vec<u8>> {
    let Ok(request) = Message::from_vec(message) else { return format_error(message) };
    if request.metadata.message_type != MessageType::Query {
        return None; // Two servers could answer each other forever.
    }
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.edns = request.edns.as_ref().map(|_| {
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_BYTES_MAX);
        edns
    });
    let offered = request.edns.as_ref().map_or(UDP_BYTES_DEFAULT, Edns::max_payload);
    let size = match transport {
        Transport::Udp => offered.clamp(UDP_BYTES_DEFAULT, UDP_BYTES_MAX),
        Transport::Tcp => u16::MAX,
    };
    response.metadata.response_code = match request.queries.as_slice() {
        _ if request.metadata.op_code != OpCode::Query => ResponseCode::NotImp,
        _ if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) => ResponseCode::BADVERS,
        [query] if !matches!(query.query_class(), DNSClass::IN | DNSClass::ANY) => ResponseCode::Refused,
        [query] => {
            let question = Question {
                catalog,
                name: query.name(),
                kind: query.query_type(),
                // One more than fits, so that the response is marked as truncated.
                answers_max: usize::from(size) / ANSWER_BYTES_MIN + 1,
                ttl,
            };
            answer(&question, &mut response)
        }
        _ => ResponseCode::FormErr,
    };
    response.queries = request.queries;
    let complete = encode(&response, size)?;
    let (position, flag) = TRUNCATION;
    let is_truncated = complete.get(position).is_some_and(|byte| byte & flag != 0);
    if !is_truncated || response.additionals.is_empty() {
        return Some(complete);
    }
    // The answers may fit without additional records, which clients can ask for.
    response.additionals.clear();
    encode(&response, size)
}

fn answer(question: &Question<'_>, response: &mut Message) -> ResponseCode {
    if !question.catalog.is_known() {
        return ResponseCode::ServFail;
    }
    let answer = question.answer();
    response.metadata.authoritative = !matches!(answer, Answer::OtherZone | Answer::NoCopy);
    if matches!(answer, Answer::NoRecords | Answer::NoSuchName) {
        response.authorities.extend(question.start_of_authority());
    }
    match answer {
        Answer::Records { answers, additionals } => {
            (response.answers, response.additionals) = (answers, additionals);
            ResponseCode::NoError
        }
        Answer::NoRecords => ResponseCode::NoError,
        Answer::NoSuchName => ResponseCode::NXDomain,
        Answer::OtherZone => ResponseCode::Refused,
        Answer::NoCopy => ResponseCode::ServFail,
    }
}

/// If records do not fit into `size` bytes, omits them and marks the response as truncated.
fn encode(response: &Message, size: u16) -> Option<Vec<u8>> {
    let mut buffer = Vec::with_capacity(usize::from(UDP_BYTES_DEFAULT));
    let mut encoder = BinEncoder::new(&mut buffer);
    encoder.set_max_size(size);
    response.emit(&mut encoder).ok()?;
    Some(buffer)
}

/// The response to a message that cannot be parsed.
fn format_error(message: &[u8]) -> Option<Vec<u8>> {
    let header: &[u8; HEADER_BYTES] = message.first_chunk()?;
    let [first, second, flags, ..] = *header;
    let is_response = flags & 0x80 != 0;
    let id = u16::from_be_bytes([first, second]);
    let error = || Message::error_msg(id, OpCode::Query, ResponseCode::FormErr).to_vec().ok();
    (!is_response).then(error).flatten()
}
