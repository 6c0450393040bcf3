package discovery

import (
	"encoding/binary"
	"errors"
	"strings"

	"github.com/miekg/dns"
)

// All of multicast DNS that is needed here is a question for the TXT record of one name, and answers that carry one.
// Pairing speaks it, too, about a name of its own.

const (
	mdnsTTL       = 120  // seconds; nobody caches it
	maxMDNSPacket = 1500 // bytes
	// maxRecords is more than a packet about one name has. A hundred fit, each with a name of a thousand characters.
	maxRecords = 4
)

var errUnrelated = errors.New("of another network")

// TXTQuestion returns a packet that asks for the record of a name, which is fully qualified and short.
func TXTQuestion(name string) []byte {
	m := dns.Msg{Question: []dns.Question{{Name: name, Qtype: dns.TypeTXT, Qclass: dns.ClassINET}}}
	packet, err := m.Pack()
	if err != nil {
		panic("p2p: pack a question: " + err.Error()) // the name is ours
	}
	return packet
}

// TXTAnswer returns a packet with the record of a name.
func TXTAnswer(name, text string) ([]byte, error) {
	m := dns.Msg{
		MsgHdr: dns.MsgHdr{Response: true, Authoritative: true},
		Answer: []dns.RR{&dns.TXT{
			Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeTXT, Class: dns.ClassINET, Ttl: mdnsTTL}, Txt: []string{text},
		}},
	}
	return m.Pack()
}

// ParseTXT returns whether a packet asks for the record of a name, or else what the record says. Packets about anything
// else, whole or not, are errors; on a LAN they are the most.
func ParseTXT(packet []byte, name string) (isQuery bool, text string, err error) {
	if len(packet) > maxMDNSPacket {
		return false, "", errors.New("too long")
	}
	if countRecords(packet) > maxRecords {
		return false, "", errUnrelated
	}
	var m dns.Msg
	if err := m.Unpack(packet); err != nil {
		return false, "", err
	}
	if !m.Response {
		for _, q := range m.Question {
			if q.Qtype == dns.TypeTXT && strings.EqualFold(q.Name, name) {
				return true, "", nil
			}
		}
		return false, "", errUnrelated
	}
	for _, rr := range m.Answer {
		if txt, ok := rr.(*dns.TXT); ok && strings.EqualFold(txt.Hdr.Name, name) && len(txt.Txt) == 1 {
			return false, txt.Txt[0], nil
		}
	}
	return false, "", errUnrelated
}

// countRecords counts what the header of a packet announces: questions, answers and whatever else (RFC 1035 §4.1.1).
func countRecords(packet []byte) (n int) {
	for addr := 4; addr < 12 && addr+2 <= len(packet); addr += 2 {
		n += int(binary.BigEndian.Uint16(packet[addr:]))
	}
	return n
}
