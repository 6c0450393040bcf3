// Package pairing delivers the first configuration to an unconfigured machine. The machine displays a six-word pairing
// code, a user types it on a member of the site or on a laptop, and the configuration is sent to the machine, encrypted
// and only once. [Wait] is the machine's side and [Deliver] the sender's. The package is independent of nodes and
// disks: it only carries the list of disks to the sender, and the user's choice back.
//
// # Security
//
// The two sides use TLS 1.3 with a self-signed certificate that is not verified. Each then proves that it knows the
// code, with an HMAC over the connection's exported keying material (RFC 5705), as in admission. A proof is valid for
// one connection only, which defeats both a man in the middle and replay.
//   - The sender proves first, so a client that merely connects to a machine learns nothing that allows an offline
//     attack.
//   - An impostor machine does receive a proof. The key is derived with Argon2id and the first word is public, which
//     leaves 55 bits to guess within the code's lifetime of one hour.
//   - A machine verifies one proof per second, and replaces the code after five wrong attempts.
//
// The first word is public so that the sender can choose among several waiting machines. No other observable data
// depends on the code. A mistyped code therefore still reaches the machine, and both consoles report the mistake.
//
// # Why not a p2p host
//
// A mesh whose secret is derived from the code would provide encryption and authentication. But its nodes find each
// other by a name derived from the whole secret, and reject other peers silently, so a user who mistyped one word would
// wait forever without an error. Doing without it costs only one HMAC.
//
// # Word list
//
// english.txt is the English list of BIP-39 (https://github.com/bitcoin/bips/tree/master/bip-0039; MIT license, by
// Marek Palatinus, Pavol Rusnak, Aaron Voisine and Sean Bowe): 2048 words that differ in their first four letters.
//
// The wire format is in docs/reference/protocol.md, with test vectors in testdata.
package pairing
