package condition

import (
	"maps"
	"slices"
	"strings"
)

// Type is the stable class of a condition, which alerts and scripts select on. It says what is affected; the message
// says why. Prefer an existing type for a new condition. Record a new, renamed or removed type in docs/CHANGELOG.md.
type Type string

// Types about a node's membership.
var (
	TypeNodeStarting = defineType("NodeStarting",
		"The agent is starting, or waits for the site before it starts Kubernetes.")
	TypeSiteForming = defineType("SiteForming",
		"The nodes have not bootstrapped a site, or have not initialised its cluster.")
	TypeJoinPending = defineType("JoinPending",
		"A machine waits for an existing site to admit it.")
	TypeMembershipLost = defineType("MembershipLost",
		"The node was removed or revoked, or its token is no longer accepted.")
	TypeIdentityConflict = defineType("IdentityConflict",
		"Two machines use the same key, usually because a disk was cloned, or report the same hardware.")
	TypeSiteConflict = defineType("SiteConflict",
		"Two sites have the same token (split brain).")
	TypeSiteMerging = defineType("SiteMerging",
		"The site is merging into another one.")
)

// Types about the control plane and its data.
var (
	TypeQuorumLost = defineType("QuorumLost",
		"A majority of the masters is unreachable, so the site can change nothing.")
	TypeLedgerUnavailable = defineType("LedgerUnavailable",
		"The node cannot read or write the current ledger, although the site may have quorum.")
	TypeControlPlaneDegraded = defineType("ControlPlaneDegraded",
		"The site has fewer working masters than configured.")
	TypeRoleChanging = defineType("RoleChanging",
		"A node is being promoted, demoted, replaced or removed.")
	TypeRoleChangeBlocked = defineType("RoleChangeBlocked",
		"A node cannot be promoted, demoted, replaced or removed now.")
	TypeTiebreakerDegraded = defineType("TiebreakerDegraded",
		"The witness or tiebreaker of a site with two masters is unreachable or is moving.")
	TypeDatastoreUnavailable = defineType("DatastoreUnavailable",
		"Kubernetes accepts no writes, or a master cannot use the datastore.")
	TypeDataCorrupt = defineType("DataCorrupt",
		"A node's ledger or Kubernetes data is corrupt, missing or from another cluster.")
	TypeBackupUnavailable = defineType("BackupUnavailable",
		"The application or the only master's datastore has no current backup, or the snapshot key has not been saved.")
	TypeRecovering = defineType("Recovering",
		"The site is restoring a snapshot, or is switching to a recovered ledger.")
	TypeRecoveryBlocked = defineType("RecoveryBlocked",
		"A recovery or a restore was refused, is unconfirmed or cannot continue.")
)

// Types about a node and its workloads.
var (
	TypeNodeUnreachable = defineType("NodeUnreachable",
		"Another node is powered off or disconnected.")
	TypeAgentDegraded = defineType("AgentDegraded",
		"The agent, or one of its controllers, cannot do its work.")
	TypeKubernetesNotReady = defineType("KubernetesNotReady",
		"K3s, the API server or the kubelet on a node is not running or not ready.")
	TypePodsNotStarting = defineType("PodsNotStarting",
		"New pods are not created, not scheduled to a node, or do not start on it.")
	TypeWorkloadFailover = defineType("WorkloadFailover",
		"The pods of a lost node were moved, or cannot be moved.")
	TypeResourcePressure = defineType("ResourcePressure",
		"A node is short of disk space, memory or a kernel resource.")
	TypeHardwareFault = defineType("HardwareFault",
		"A disk, a file system or the power supply is failing or inadequate, or a controller has no driver.")
	TypeServiceFailed       = defineType("ServiceFailed", "A systemd unit on a node has failed.")
	TypeCertificateExpiring = defineType("CertificateExpiring", "A certificate that an application serves expires soon.")
	TypeClockSkew           = defineType("ClockSkew",
		"A node's clock differs from a master's or a time server's, or is outside the validity of a certificate.")
	TypeDiskUnlockAtRisk = defineType("DiskUnlockAtRisk",
		"The recovery key of an encrypted disk needs attention.")
)

// Types about networks and access.
var (
	TypeNetworkDegraded = defineType("NetworkDegraded",
		"A node lacks an address, DNS or a working path to other nodes.")
	TypeAddressConflict = defineType("AddressConflict",
		"An address is used twice, or an address range overlaps another or is exhausted.")
	TypePodNetworkUnavailable = defineType("PodNetworkUnavailable",
		"Pods cannot reach other pods, Services, cluster DNS or the LAN.")
	TypeVIPUnavailable = defineType("VIPUnavailable",
		"The virtual IP is down, or another device also has it.")
	TypeRemoteAccessDegraded = defineType("RemoteAccessDegraded",
		"Users may be unable to reach a node remotely, or their permissions are out of date.")
	TypeNotificationsFailing = defineType("NotificationsFailing",
		"Notifications are not delivered.")
)

// Types about changes to the configuration, the OS and the application.
var (
	TypeConfigInvalid = defineType("ConfigInvalid",
		"A configuration or the policy cannot be used as written, or has failed on a node.")
	TypeConfigDrift = defineType("ConfigDrift",
		"A node differs from its configuration or from the site's.")
	TypeRestartPending = defineType("RestartPending",
		"A planned reboot or restart is waiting, is in progress or was abandoned.")
	TypeRolloutProgressing = defineType("RolloutProgressing",
		"An image, a configuration or an application is being rolled out or rolled back.")
	TypeRolloutPaused = defineType("RolloutPaused",
		"A rollout was paused or undone, or an image waits for a user to start it.")
	TypeRolloutHalted = defineType("RolloutHalted",
		"A rollout has stopped because of a failure, and needs a decision.")
	TypeUpdateUnavailable = defineType("UpdateUnavailable",
		"An image or a bundle cannot be fetched, verified or staged.")
	TypeUpgradeSkipped = defineType("UpgradeSkipped",
		"A node keeps its image, because it is on hold, not selected or not compatible.")
	TypeHealthCheckPending = defineType("HealthCheckPending",
		"A check awaits its result. An image or configuration on trial is rolled back unless it passes.")
	TypeBootFailed = defineType("BootFailed",
		"An image did not boot or failed its health check, or a step of the boot failed.")
	TypeApplicationDegraded = defineType("ApplicationDegraded",
		"The site's application is not healthy, was rolled back or cannot be managed.")
)

// TypeUnknown is the only type that is never raised.
var TypeUnknown = defineType("Unknown",
	"A node with another version of Muster reports a condition whose type and reason this version does not know.")

var typeMeanings = map[Type]string{}

// defineType registers a type. It is only called to initialise package variables.
func defineType(t Type, meaning string) Type {
	typeMeanings[t] = meaning
	return t
}

// Types returns all types, sorted.
func Types() []Type { return slices.Sorted(maps.Keys(typeMeanings)) }

// IsDefined reports whether this version knows the type.
func (t Type) IsDefined() bool {
	_, defined := typeMeanings[t]
	return defined
}

// referenceURL is the page that documents every type.
const referenceURL = "https://github.com/muster-edge/muster/blob/main/docs/reference/conditions.md"

// URL returns the address of the type's entry in the reference, or "" if this version does not define the type.
func (t Type) URL() string {
	if !t.IsDefined() {
		return ""
	}
	return referenceURL + "#" + strings.ToLower(string(t))
}

// resolveType returns the type to report. The sender's type counts only if this version knows the type but not the
// code, so a peer can neither reclassify a code nor invent a type.
func (c Condition) resolveType() Type {
	if d, known := definitions[c.Code]; known {
		return d.Type
	}
	if c.Type.IsDefined() {
		return c.Type
	}
	return TypeUnknown
}
