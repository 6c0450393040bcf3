package image

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/muster-edge/muster/internal/durable"
)

const (
	// siteScheme is of images that no registry needs to have: site:sha256:HEX is one that members of a site hold.
	siteScheme = "site"
	// peersHost stands for the other members of a site, where hosts have names.
	peersHost = "members.invalid"
	// peerStallTimeout is longer than the agent lets its caller wait: it finds out itself who sends nothing.
	peerStallTimeout = 10 * time.Minute
	// signatureSuffix is of the tag, and of the file in the cache, that has an image's signatures.
	signatureSuffix = ".sig"
)

// IsSiteReference tells whether only members of a site have an image, by its reference.
func IsSiteReference(ref string) bool { return strings.HasPrefix(ref, siteScheme+":") }

// siteReference is the reference of an image that members of a site hold.
func siteReference(digest string) (name.Reference, error) {
	return name.NewDigest(peersHost+"/image@"+digest, name.Insecure)
}

// newPeersHost is the host that has what other members of this machine's site hold. Its agent listens on the socket.
func newPeersHost(socket string) *host {
	at, err := name.NewRegistry(peersHost, name.Insecure)
	if err != nil {
		panic(err) // it is a name
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}
	t := &http.Transport{DialContext: dial, DisableCompression: true}
	client := &http.Client{Transport: secureTransport{t, true}}
	return &host{repo: at.Repo("image"), insecure: true, isPeers: true, client: client}
}

// forTag is the registry as it is asked for a tag. Members know what a digest names. Of signatures they have copies,
// which are asked for last: a member could keep back the newest one.
func (r *registry) forTag(tag string) *registry {
	with := *r
	with.hosts = slices.Clone(r.hosts)
	if len(r.hosts) > 0 && r.hosts[0].isPeers {
		with.hosts = with.hosts[1:]
		if _, is := ParseSignatureTag(tag); is {
			with.hosts = append(with.hosts, r.hosts[0])
		}
	}
	return &with
}

// ParseSignatureTag returns the digest that a tag of signatures is about.
func ParseSignatureTag(tag string) (signed v1.Hash, is bool) {
	hex, is := strings.CutSuffix(strings.TrimPrefix(tag, "sha256-"), signatureSuffix)
	return v1.Hash{Algorithm: "sha256", Hex: hex}, is && isHex(hex) && strings.HasPrefix(tag, "sha256-")
}

// putSignatures has other members find the signatures of an image.
func (c *cache) putSignatures(signed v1.Hash, raw []byte) error {
	if err := durable.WriteFile(c.path(signed)+signatureSuffix, raw, 0o600); err != nil {
		return fmt.Errorf("cache signatures: %w", err)
	}
	return nil
}

// errBadPeerData is no ErrDigest: the next member may send the right ones.
var errBadPeerData = errors.New("a member sent something else")

// reportBadData tells the agent that what it gave last was wrong. It knows who sent that, and asks others from then on.
func (h *host) reportBadData(ctx context.Context) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodDelete, "http://"+peersHost+"/", nil)
	if err == nil {
		var resp *http.Response
		if resp, err = h.client.Do(req); err == nil {
			err = resp.Body.Close()
		}
	}
	return errors.Join(errBadPeerData, err)
}
