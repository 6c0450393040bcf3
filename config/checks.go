package config

import (
	"fmt"
	"net/netip"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/internal/bandwidth"
	"github.com/muster-edge/muster/internal/imageref"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles/rollout"
)

// Each check function returns "" for a valid value, or else a message that follows the key's name. The message never
// contains the value.

// maxLabel is the length limit of a DNS label. A counted repeat in the patterns would cost every process memory.
const maxLabel = 63

var (
	// hostLabel matches an RFC 1123 label: letters, digits and inner hyphens.
	hostLabel = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?$`)
	networkID = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?$`)
	sha256Hex = regexp.MustCompile(`^[0-9a-fA-F]{64}$`)
	envName   = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)
)

// maxHostname is Linux's HOST_NAME_MAX minus one, and also the limit of the Kubernetes label that holds the node name.
const maxHostname = 63

// CheckHostname returns why text is not a literal hostname, or "" if it is one.
func CheckHostname(text string) string {
	if len(text) > maxHostname {
		return fmt.Sprintf("must be at most %d characters", maxHostname)
	}
	for label := range strings.SplitSeq(text, ".") {
		if len(label) > maxLabel || !hostLabel.MatchString(label) {
			return "must contain only letters, digits and hyphens, and start and end with a letter or digit"
		}
	}
	return ""
}

func checkNetworkID(text string) string {
	if len(text) > maxLabel || !networkID.MatchString(text) {
		return "must be 1 to 63 letters, digits, dots, hyphens and underscores, and start and end with a " +
			"letter or digit"
	}
	return ""
}

func checkURL(text string) string {
	const want = "must be an http or https URL with a host"
	u, err := url.Parse(text)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP || u.Host == "" || strings.ContainsAny(text, " \t\n") {
		return want // err would quote the URL, which may contain a password
	}
	return ""
}

// redactURL removes the parts that may be secret: user info, query and fragment.
func redactURL(text string) string {
	u, err := url.Parse(text)
	if err != nil {
		return redacted
	}
	if template.IsTemplate(u.Path) { // keep the template unescaped
		return u.Scheme + "://" + u.Host + u.Path
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
}

// datastoreSchemes are the URL schemes of etcd and of kine, K3s's datastore adapter.
var datastoreSchemes = []string{"postgres", "postgresql", "mysql", "sqlite", "nats", "http", "https"}

// atInQuery finds an "@" in the query of an endpoint. It would be mistaken for the end of the credentials. The rest of
// the query, which may be a password, would then be published as the datastore's location.
var atInQuery = regexp.MustCompile(`\?[\w.-]+=.*@`)

func checkDatastore(text string) string {
	if atInQuery.MatchString(text) {
		return "contains an @ in its query string; encode it as %40"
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
		return "invalid witness address: " + err.Error()
	}
	return ""
}

func checkBootstrap(text string) string {
	if _, err := address.ParseBootstrap(text); err != nil {
		return "must be HOST:PORT or a multiaddr such as /ip4/192.0.2.1/udp/4847/quic-v1; the value " + err.Error()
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
	if !path.IsAbs(text) || strings.ContainsRune(text, 0) {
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

// checkDisk accepts "auto" or a device path, which may contain *.
func checkDisk(text string) string {
	if text != "auto" && !strings.HasPrefix(text, "/dev/") {
		return "must be auto, or the path of a disk such as /dev/sda or /dev/disk/by-id/nvme-ACME_*"
	}
	return ""
}

// checkWipeDevice accepts only the path of a single disk, because wildcards have caused data loss.
func checkWipeDevice(text string) string {
	if !strings.HasPrefix(text, "/dev/") || strings.ContainsAny(text, "*?[") {
		return "must be the path of a single disk such as /dev/nvme0n1, without wildcards"
	}
	return ""
}

// checkEncryptedPartition accepts COS_PERSISTENT, and explains why other partitions cannot be encrypted.
func checkEncryptedPartition(text string) string {
	switch text {
	case "COS_PERSISTENT":
		return ""
	case "COS_OEM":
		return "must not include COS_OEM; its secrets are encrypted together with COS_PERSISTENT"
	case "COS_STATE", "COS_RECOVERY":
		return "must not include " + text + "; the boot loader reads the OS image from this partition, which " +
			"holds no secrets"
	}
	return "must be COS_PERSISTENT"
}

func checkOneLine(text string) string {
	const longest = 500 // must fit in the boot loader's environment block
	if strings.ContainsAny(text, "\n\x00") || len(text) > longest {
		return fmt.Sprintf("must be one line of at most %d characters", longest)
	}
	return ""
}

// menuPasswordPattern matches the iteration count, salt and hash that GRUB's password_pbkdf2 takes. The hash has its
// default length, so that a truncated copy is rejected.
var menuPasswordPattern = regexp.MustCompile(
	`^grub\.pbkdf2\.sha512\.[1-9][0-9]{0,6}\.([0-9A-Fa-f]{2})+\.[0-9A-Fa-f]{128}$`)

func checkMenuPassword(text string) string {
	if !menuPasswordPattern.MatchString(text) {
		return "must be a complete hash that begins with grub.pbkdf2.sha512; create one with `grub-mkpasswd-pbkdf2`"
	}
	return ""
}

// checkInterface follows the kernel's dev_valid_name: at most 15 bytes, and no slash, colon or space.
func checkInterface(text string) string {
	if slices.Contains([]string{"", ".", ".."}, text) || len(text) > 15 || strings.ContainsAny(text, "/: \t\n") {
		return "must be the name of a network interface, at most 15 characters"
	}
	return ""
}

// checkLAN accepts a CIDR or an interface name.
func checkLAN(text string) string {
	if strings.ContainsAny(text, "/:") {
		if problem := checkCIDR(text); problem != "" || strings.Contains(text, ",") {
			return "must be an interface name, or a single CIDR without host bits such as 192.168.56.0/24"
		}
		return ""
	}
	if _, err := netip.ParseAddr(text); err == nil {
		return "must be a CIDR, not a host address; for example, use 192.168.56.0/24 instead of 192.168.56.11"
	}
	return checkInterface(text)
}

// checkTag accepts only a tag reference. A digest cannot be followed, because it never changes.
func checkWindow(text string) string {
	if err := new(rollout.Window).UnmarshalText([]byte(text)); err != nil {
		return "must be a maintenance window such as \"Sat,Sun 02:00-05:00 Europe/Berlin\", with a known time zone"
	}
	return ""
}

func checkMaxUnavailable(text string) string {
	if err := new(rollout.IntOrPercent).UnmarshalText([]byte(text)); err != nil {
		return "must be a number of workers, such as 3, or a percentage, such as 10%"
	}
	return ""
}

func checkRate(text string) string {
	if _, err := bandwidth.Parse(text); err != nil {
		return "must be bytes per second, such as 500k or 5M"
	}
	return ""
}

func checkFollow(text string) string {
	if text == FollowSiteResource {
		return ""
	}
	scheme, name, _ := imageref.Split(text)
	colon := strings.LastIndexByte(name, ':')
	hasTag := colon > strings.LastIndexByte(name, '/') && colon < len(name)-1
	if scheme != imageref.Registry || !hasTag || strings.ContainsAny(name, "@ \t\n") {
		return "must be an image reference with a tag, such as registry.example/os:stable, or " + FollowSiteResource
	}
	return ""
}

// IsRelease reports whether text is valid as upgrade.release.
func IsRelease(text string) bool { return checkRelease(text) == "" }

// checkRelease accepts a reference to a registry, or to an OCI layout or archive. It refuses one to an image that only the
// site has, because the file must be enough to rebuild the site.
func checkRelease(text string) string {
	scheme, location, _ := imageref.Split(text)
	isName := scheme == imageref.Registry && imageNamePattern.MatchString(location)
	isPath := scheme == imageref.Layout && strings.HasPrefix(location, "/")
	if !isName && !isPath {
		return "must be a reference such as registry.example/shop:v9, or ocifile: and an absolute path"
	}
	return ""
}

// imageNamePattern rejects file paths and URLs. Package upgrade/image validates the name when it is pulled.
var imageNamePattern = regexp.MustCompile(`^[\w\[][^\s/]*(/[^\s/]+)*$`)

// privateNetworks are not routed on the Internet (RFC 1918, RFC 6598 and RFC 2544).
var privateNetworks = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("198.18.0.0/15"),
}

// maxMeshRangeBits is the longest prefix that a site's policy accepts.
const maxMeshRangeBits = 29

func checkMeshRange(text string) string {
	r, err := netip.ParsePrefix(text)
	contains := func(n netip.Prefix) bool { return n.Contains(r.Addr()) && n.Bits() <= r.Bits() }
	switch {
	case err != nil || !r.Addr().Is4():
		return "must be an IPv4 CIDR such as 10.187.0.0/16"
	case r != r.Masked():
		return "must be a CIDR without host bits, such as " + r.Masked().String()
	case !slices.ContainsFunc(privateNetworks, contains):
		return "must be a private network, such as one in 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16"
	case r.Bits() > maxMeshRangeBits:
		return "is too small; use /29 or a shorter prefix"
	}
	return ""
}

func checkCIDR(text string) string {
	for part := range strings.SplitSeq(text, ",") { // a dual-stack cluster has two
		prefix, err := netip.ParsePrefix(strings.TrimSpace(part))
		if err != nil {
			return "must be a CIDR such as 10.42.0.0/16"
		}
		if prefix != prefix.Masked() {
			return "must be a CIDR without host bits"
		}
	}
	return ""
}

func checkNetwork(text string) string {
	if network, err := netip.ParsePrefix(text); err != nil || network != network.Masked() {
		return "must be a CIDR without host bits, such as 192.168.9.0/24, or 192.168.9.5/32 for one host"
	}
	return ""
}
