// Package token holds the one secret line that every node of a site is given, and what follows from it.
//
//   - A [Token] is that line. It carries 32 secret bytes, perhaps a name for people and addresses to dial first.
//     Tokens of EdgeVPN and Kairos are read too.
//   - [Token.Network] derives from the secret and a network_id every key and every public name, each for one use.
//     Nothing else in Muster ever sees the secret.
//   - A [Cipher] closes messages that only nodes of one network may read.
//
// No error, log or String method shows a secret; only [Token.Encode] gives the line away. The format and the
// derivations never change: docs/PROTOCOL.md has them, with vectors in testdata.
package token
