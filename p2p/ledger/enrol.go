package ledger

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
)

const (
	enrolContext = "muster enrol 1"

	// enrolTimeout limits one enrolment, including a proposal that waits for an election.
	enrolTimeout = 20 * time.Second

	// maxRetryAfter limits the delay that a busy member can impose, in seconds.
	maxRetryAfter = 30

	// maxEnrolSize limits the message of a joining node, which is not yet trusted.
	maxEnrolSize = 8 << 10
)

// EnrolmentRequest describes a node that requests to join a site.
type EnrolmentRequest struct {
	Version    int    `json:"version"`
	ID         string `json:"id"`
	Hostname   string `json:"hostname"`
	StaticRole string `json:"static_role,omitempty"`
	Hardware   string `json:"hardware"`         // hash of the hardware identity
	Muster     string `json:"muster,omitempty"` // Muster version
	// Serial and MACs help an admin to recognise the machine, and select its row in the table of nodes.
	Serial string   `json:"serial,omitempty"`
	MACs   []string `json:"macs,omitempty"` // at most MaxRequestMACs
}

// MaxRequestMACs limits the MAC addresses in an EnrolmentRequest.
const MaxRequestMACs = 4

// signedRequest is the form that is stored in a Member record.
type signedRequest struct {
	Request   json.RawMessage `json:"request"`
	Signature []byte          `json:"signature"`
}

type enrolRequest struct {
	Version int           `json:"version"`
	Signed  signedRequest `json:"signed"`
	// Epoch is the enrolment epoch of the token that the joining node authenticated with. The forwarding member sets
	// it; a value from the joining node itself is ignored.
	Epoch uint64 `json:"epoch,omitempty"`
	// LinkProofs are the secrets of the link challenges that the joining node has received.
	LinkProofs [][]byte `json:"link_proofs,omitempty"`
	// OnLink is set by a forwarding master that has verified a link proof. It is ignored from any other node.
	OnLink bool `json:"on_link,omitempty"`
	// Merge is the merge record of the joining node's former site.
	Merge *roles.Merge `json:"merge,omitempty"`
}

type enrolResponse struct {
	Version     int    `json:"version"`
	Site        Site   `json:"site"`
	Index       uint64 `json:"index,omitempty"`
	Refused     string `json:"refused,omitempty"`
	RetryReason string `json:"retry_reason,omitempty"`
	// RetryAfter is set, in seconds, if the member is busy.
	RetryAfter int `json:"retry_after,omitempty"`
	// Pending means that the site does not admit the node. Challenged adds that a link challenge was sent.
	Pending    bool `json:"pending,omitempty"`
	Challenged bool `json:"challenged,omitempty"`
}

// Enrol requests membership through via, a member of the site. On success the node is a member, and [Join] starts its
// ledger. It returns ErrRefused with the reason, or ErrPending, ErrNoQuorum or a *BusyError, which are retryable. Any
// other error is a failure to communicate with via. Only a master can verify that the node is on its link, so try every
// connected member.
func Enrol(ctx context.Context, host Host, via peer.ID, self *identity.Identity, r EnrolmentRequest) (Site, error) {
	return enrolVia(ctx, host, via, self, r, nil)
}

func enrolVia(
	ctx context.Context, host Host, via peer.ID, self *identity.Identity, r EnrolmentRequest, merge *roles.Merge,
) (Site, error) {
	signed, err := signEnrolment(self, r)
	if err != nil {
		return Site{}, fmt.Errorf("enrol: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, enrolTimeout+5*time.Second)
	defer cancel()
	proofs := &linkProofs{tag: linkTag(self.ID())}
	stop, listenErr := host.ListenOnLink(ctx, proofs.receive)
	if listenErr == nil {
		defer stop()
	}
	request := enrolRequest{Version: 1, Signed: signed, Merge: merge}
	var resp enrolResponse
	err = call(ctx, host, via, protocolEnrol, request, &resp)
	if err == nil && resp.Challenged && process.Sleep(ctx, minEnrolInterval) == nil {
		if request.LinkProofs = proofs.list(); len(request.LinkProofs) > 0 {
			resp = enrolResponse{}
			err = call(ctx, host, via, protocolEnrol, request, &resp)
		}
	}
	if err != nil {
		return Site{}, fmt.Errorf("enrol through %s: %w", identity.ShortID(via), err)
	}
	if resp.Challenged && listenErr != nil {
		return Site{}, fmt.Errorf("enrol: %w", listenErr)
	}
	return resp.result(via)
}

func (resp enrolResponse) result(via peer.ID) (Site, error) {
	switch {
	case resp.Refused != "":
		return Site{}, fmt.Errorf("enrol: %w", &RefusedError{Reason: resp.Refused})
	case resp.Pending:
		return Site{}, fmt.Errorf("enrol: %w", ErrPending)
	case resp.RetryAfter > 0:
		delay := time.Duration(min(resp.RetryAfter, maxRetryAfter)) * time.Second
		return Site{}, fmt.Errorf("enrol: %w", &BusyError{RetryAfter: delay})
	case resp.RetryReason != "":
		return Site{}, fmt.Errorf("enrol through %s: %w (%s)", identity.ShortID(via), ErrNoQuorum, resp.RetryReason)
	case !resp.Site.HasValidID():
		return Site{}, fmt.Errorf("enrol through %s: response has no site ID", identity.ShortID(via))
	}
	return resp.Site, nil
}

func signEnrolment(self *identity.Identity, r EnrolmentRequest) (signedRequest, error) {
	r.Version, r.ID = 1, self.ID().String()
	if err := r.validate(); err != nil {
		return signedRequest{}, &RefusedError{Reason: err.Error()}
	}
	b, err := json.Marshal(r)
	if err != nil {
		return signedRequest{}, err
	}
	sig, err := self.Sign(enrolContext, b)
	return signedRequest{Request: b, Signature: sig}, err
}

// Member returns the member that r describes.
func (r EnrolmentRequest) Member(id roles.NodeID) roles.Member {
	return roles.Member{
		ID: id, Hostname: r.Hostname, StaticRole: roles.Role(r.StaticRole), Serial: r.Serial, MACs: strings.Join(r.MACs, " "),
	}
}

// memberRecord returns the member record that r requests.
func (r EnrolmentRequest) memberRecord(id roles.NodeID) roles.MemberRecord {
	return roles.MemberRecord{Member: r.Member(id), Hardware: r.Hardware}
}

// verifyEnrolment decodes a request and verifies that node id signed it.
func verifyEnrolment(id roles.NodeID, b []byte) (EnrolmentRequest, error) {
	var s signedRequest
	if len(b) > maxEnrolSize {
		return EnrolmentRequest{}, fmt.Errorf("%d bytes exceed the limit of %d", len(b), maxEnrolSize)
	}
	if err := json.Unmarshal(b, &s); err != nil {
		return EnrolmentRequest{}, err
	}
	signer, r, err := s.verify()
	if err == nil && nodeID(signer) != id {
		err = fmt.Errorf("request is signed by another node, %s", signer)
	}
	return r, err
}

// verify checks the signature and returns the signer and the request.
func (s signedRequest) verify() (peer.ID, EnrolmentRequest, error) {
	var r EnrolmentRequest
	if err := json.Unmarshal(s.Request, &r); err != nil {
		return "", r, err
	}
	id, ok := identity.Parse(r.ID)
	if !ok {
		return "", r, fmt.Errorf("%q is not a peer ID", r.ID)
	}
	if err := identity.Verify(id, enrolContext, s.Request, s.Signature); err != nil {
		return "", r, err
	}
	return id, r, r.validate()
}

func (r EnrolmentRequest) validate() error {
	switch role := roles.Role(r.StaticRole); {
	case r.Version < 1:
		return errors.New("the request has no version")
	case !roles.IsLabel(r.Hostname):
		return fmt.Errorf("invalid hostname %q: use at most 63 lower-case letters, digits and inner hyphens",
			r.Hostname)
	case role != roles.None && role != roles.Worker && !role.IsMaster():
		return fmt.Errorf("invalid role %q", r.StaticRole)
	case len(r.Hardware) > 128 || len(r.Muster) > 128:
		return errors.New("a field of the request is longer than 128 bytes")
	case !identity.IsSerial(r.Serial):
		return errors.New("invalid serial number")
	case len(r.MACs) > MaxRequestMACs || slices.ContainsFunc(r.MACs, isInvalidMAC):
		return errors.New("invalid MAC addresses")
	}
	return nil
}

func isInvalidMAC(text string) bool {
	_, err := net.ParseMAC(text)
	return err != nil
}
