package config

import (
	"fmt"
	"net/netip"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/config/template"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/witness"
)

// A check says what is wrong with a text in a clause that follows the key, or nothing. It shows none of the text.

var (
	// hostLabel is RFC 1123's: letters, digits and hyphens, no hyphen at an end, at most 63.
	hostLabel = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?$`)
	networkID = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$`)
	sha256Hex = regexp.MustCompile(`^[0-9a-fA-F]{64}$`)
	envName   = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)
)

// maxHostname is Linux's HOST_NAME_MAX less one, which is also what a Kubernetes node name's label can hold.
const maxHostname = 63

func checkHostname(text string) string {
	if len(text) > maxHostname {
		return fmt.Sprintf("must be at most %d characters", maxHostname)
	}
	for label := range strings.SplitSeq(text, ".") {
		if !hostLabel.MatchString(label) {
			return "must be letters, digits and hyphens, with a letter or digit at both ends"
		}
	}
	return ""
}

func checkNetworkID(text string) string {
	if !networkID.MatchString(text) {
		return "must be 1 to 63 letters, digits, dots, hyphens and underscores, with a letter or digit at both ends"
	}
	return ""
}

func checkURL(text string) string {
	const want = "must be an http or https URL with a host"
	u, err := url.Parse(text)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP || u.Host == "" || strings.ContainsAny(text, " \t\n") {
		return want // err would quote the URL, which may carry a password
	}
	return ""
}

// redactURL leaves out what may be secret: user, query and fragment.
func redactURL(text string) string {
	u, err := url.Parse(text)
	if err != nil {
		return redacted
	}
	if template.IsTemplate(u.Path) { // legible, and with the same secrets left out
		return u.Scheme + "://" + u.Host + u.Path
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
}

// datastoreSchemes are those of kine, K3s's adapter, and etcd's own.
var datastoreSchemes = []string{"postgres", "postgresql", "mysql", "sqlite", "nats", "http", "https"}

// atInQuery finds an "@" in the query of an endpoint. It would be taken for the end of the credentials, and the rest of
// the query, which may be a password, would be published as the datastore's location.
var atInQuery = regexp.MustCompile(`\?[\w.-]+=.*@`)

func checkDatastore(text string) string {
	if atInQuery.MatchString(text) {
		return "has an @ in its query: write it as %40"
	}
	scheme, rest, found := strings.Cut(text, "://")
	if found && rest != "" {
		for _, known := range datastoreSchemes {
			if scheme == known {
				return ""
			}
		}
	}
	return "must be a datastore endpoint that starts with postgres://, mysql://, nats://, sqlite://, http:// or https://"
}

func checkWitness(text string) string {
	if _, err := witness.ParseSpec(text); err != nil {
		return "is no witness: " + err.Error()
	}
	return ""
}

func checkBootstrap(text string) string {
	if _, err := address.ParseBootstrap(text); err != nil {
		return "must be HOST:PORT, or a multiaddr such as /ip4/192.0.2.1/udp/4847/quic-v1: it " + err.Error()
	}
	return ""
}

func checkDHTServer(text string) string {
	if _, err := address.ParseDHTServer(text); err != nil {
		return "must be a multiaddr with a peer ID, such as /dnsaddr/dht.example.org/p2p/12D3…"
	}
	return ""
}

func checkPath(text string) string {
	if !filepath.IsAbs(text) || strings.ContainsRune(text, 0) {
		return "must be an absolute path"
	}
	return ""
}

func checkSHA256(text string) string {
	if !sha256Hex.MatchString(text) {
		return "must be 64 hexadecimal digits"
	}
	return ""
}

// checkDisk takes a name that may have a *.
func checkDisk(text string) string {
	if text != "auto" && !strings.HasPrefix(text, "/dev/") {
		return "must be auto, or the path of a disk such as /dev/sda or /dev/disk/by-id/nvme-ACME_*"
	}
	return ""
}

// checkWipeDevice takes only what names one disk of a machine: "any" has cost people their data.
func checkWipeDevice(text string) string {
	if !strings.HasPrefix(text, "/dev/") || strings.ContainsAny(text, "*?[") {
		return "must be the path of one disk such as /dev/nvme0n1, without *"
	}
	return ""
}

// checkEncryptedPartition says why a partition stays as it is.
func checkEncryptedPartition(text string) string {
	switch text {
	case "COS_PERSISTENT":
		return ""
	case "COS_OEM":
		return "needs no COS_OEM: its secrets are encrypted together with COS_PERSISTENT"
	case "COS_STATE", "COS_RECOVERY":
		return "cannot have " + text + ": the boot loader starts the image from it, which holds no secrets"
	}
	return "must be COS_PERSISTENT"
}

func checkOneLine(text string) string {
	const longest = 500 // what the boot loader's environment has room for
	if strings.ContainsAny(text, "\n\x00") || len(text) > longest {
		return fmt.Sprintf("must be one line of at most %d characters", longest)
	}
	return ""
}

// checkInterface is the kernel's dev_valid_name: at most 15 bytes, no slash, colon or space.
func checkInterface(text string) string {
	if slices.Contains([]string{"", ".", ".."}, text) || len(text) > 15 || strings.ContainsAny(text, "/: \t\n") {
		return "must be the name of a network interface, at most 15 characters"
	}
	return ""
}

// checkLAN takes a network or the name of an interface.
func checkLAN(text string) string {
	if strings.ContainsAny(text, "/:") {
		if problem := checkCIDR(text); problem != "" || strings.Contains(text, ",") {
			return "must be one network such as 192.168.56.0/24, without host bits, or the name of an interface"
		}
		return ""
	}
	if _, err := netip.ParseAddr(text); err == nil {
		return "must be a network, which all machines can share, and not one address: 192.168.56.0/24 rather than 192.168.56.11"
	}
	return checkInterface(text)
}

// checkTag takes a reference that another image may be put under: one with a digest never changes.
func checkTag(text string) string {
	name, isRemote := strings.CutPrefix(text, "oci:")
	colon := strings.LastIndexByte(name, ':')
	hasTag := colon > strings.LastIndexByte(name, '/') && colon < len(name)-1
	if !isRemote || !hasTag || strings.ContainsAny(name, "@ \t\n") {
		return "must be a tag in a registry, such as oci:registry.example/box:stable"
	}
	return ""
}

func checkCIDR(text string) string {
	for part := range strings.SplitSeq(text, ",") { // a dual-stack cluster has two
		prefix, err := netip.ParsePrefix(strings.TrimSpace(part))
		if err != nil {
			return "must be a network such as 10.42.0.0/16"
		}
		if prefix != prefix.Masked() {
			return "must be the first address of a network, without host bits"
		}
	}
	return ""
}
