package discovery

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/multiformats/go-multihash"

	"github.com/muster-edge/muster/p2p/token"
)

// Nodes find each other in a Kademlia DHT under a name that is derived from the token and changes daily, so that DHT
// servers cannot track a network for longer. To tolerate clock skew, nodes also look up yesterday's and tomorrow's
// names.
const rendezvousWindow = 24 * time.Hour

// rendezvousCID returns the network's content ID for the window that is offset by window from now.
func rendezvousCID(n token.Network, now time.Time, window int) cid.Cid {
	number := now.Unix()/int64(rendezvousWindow/time.Second) + int64(window)
	label := n.LongLabel("dht " + strconv.FormatInt(number, 10))
	sum := sha256.Sum256(label[:])
	hash, err := multihash.Encode(sum[:], multihash.SHA2_256)
	if err != nil {
		panic("p2p: multihash of SHA-256: " + err.Error())
	}
	return cid.NewCidV1(cid.Raw, hash)
}

// The DHT points to an ephemeral host, which serves the same record to every client: nonce (24) ‖ XChaCha20-Poly1305 of
// version (1) ‖ peers. The peers are in the format of exchangeProtocol, and list only the node itself. Reading the
// record requires the token.
const (
	rendezvousVersion   = 1
	maxRendezvousRecord = 4096
)

var rendezvousContext = []byte("muster rendezvous v1")

var errForeignRecord = errors.New("rendezvous: record belongs to another network")

func sealRendezvous(n token.Network, self peerHint) []byte {
	self.Addrs = normalizeAddrs(self.Addrs)
	plain := append([]byte{rendezvousVersion}, encodeExchange([]peerHint{self})...)
	return n.Cipher("dht").Seal(plain, rendezvousContext)
}

func openRendezvous(n token.Network, raw []byte) (peerHint, error) {
	if len(raw) > maxRendezvousRecord {
		return peerHint{}, errForeignRecord
	}
	plain, err := n.Cipher("dht").Open(raw, rendezvousContext)
	if err != nil {
		return peerHint{}, errForeignRecord
	}
	return decodeRendezvous(plain)
}

func decodeRendezvous(plain []byte) (peerHint, error) {
	if len(plain) < 1 || plain[0] < rendezvousVersion {
		return peerHint{}, errors.New("rendezvous: malformed record")
	}
	infos, err := decodeExchange(plain[1:])
	if err != nil {
		return peerHint{}, fmt.Errorf("rendezvous: %w", err)
	}
	if len(infos) != 1 {
		return peerHint{}, fmt.Errorf("rendezvous: record lists %d peers, expected 1", len(infos))
	}
	return infos[0], nil
}
