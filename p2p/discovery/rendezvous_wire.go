package discovery

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multihash"

	"github.com/muster-edge/muster/p2p/token"
)

// Nodes of one network find each other in a Kademlia DHT under a name that only
// who knows the token can compute, and that is another one every day, so that
// whoever stores it cannot follow a network for longer. Clocks may be wrong: the
// names of yesterday and tomorrow are looked for too.
const rendezvousWindow = 24 * time.Hour

// rendezvousCID is the content ID under which nodes are found, as many windows
// from now as that.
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

// The DHT leads to a throw-away host. That host answers everybody with the same record: nonce (24) ‖ XChaCha20-Poly1305
// of version (1) ‖ peers, as in the exchange of peers, with one peer, the node itself. A stranger cannot read it.
const (
	rendezvousVersion   = 1
	maxRendezvousRecord = 4096
)

var rendezvousContext = []byte("muster rendezvous v1")

func sealRendezvous(n token.Network, self peer.AddrInfo) []byte {
	self.Addrs = normalizeAddrs(self.Addrs)
	plain := append([]byte{rendezvousVersion}, encodeExchange([]peer.AddrInfo{self})...)
	return n.Cipher("dht").Seal(plain, rendezvousContext)
}

func openRendezvous(n token.Network, raw []byte) (peer.AddrInfo, error) {
	if len(raw) > maxRendezvousRecord {
		return peer.AddrInfo{}, errUnrelated
	}
	plain, err := n.Cipher("dht").Open(raw, rendezvousContext)
	if err != nil {
		return peer.AddrInfo{}, errUnrelated
	}
	return decodeRendezvous(plain)
}

func decodeRendezvous(plain []byte) (peer.AddrInfo, error) {
	if len(plain) < 1 || plain[0] < rendezvousVersion {
		return peer.AddrInfo{}, errors.New("rendezvous: no record")
	}
	infos, err := decodeExchange(plain[1:])
	if err != nil {
		return peer.AddrInfo{}, fmt.Errorf("rendezvous: %w", err)
	}
	if len(infos) != 1 {
		return peer.AddrInfo{}, fmt.Errorf("rendezvous: %d peers where one speaks of itself", len(infos))
	}
	return infos[0], nil
}
