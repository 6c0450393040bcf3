package screen

import (
	"cmp"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// diagnosis is the worst problem, in words for someone who has never heard of Kubernetes.
type diagnosis struct {
	state             cell
	problem, nextStep string
	// node and code are for the support team.
	node, code string
}

const (
	callSupport = "Leave the machine on. Call support, and read this screen to them."
	wait        = "Leave the machine on, and wait a few minutes."
	checkCable  = "Check both ends of the cable, and that the router or switch is on."
	checkRouter = "Check that the router is on, and that the cable leads to it."
	checkOthers = "Check that all machines are on and connected. Then call support."
)

func describe(c colour, state, problem, nextStep string) diagnosis {
	return diagnosis{state: cell{c, state}, problem: problem, nextStep: nextStep}
}

var (
	healthy  = describe(green, "HEALTHY", "", "")
	starting = describe(yellow, "STARTING", "", wait)
	updating = describe(yellow, "UPDATING", "", wait)
	pending  = describe(yellow, "WAITING FOR APPROVAL", "This machine may not join the site until support approves it.",
		"Call support, and read the ID to them.")

	noNIC      = describe(red, "NO NETWORK", "This machine has no working network port.", callSupport)
	noCable    = describe(red, "NO NETWORK", "The network cable is not connected.", checkCable)
	noAddress  = describe(red, "NO NETWORK", "The network has not given this machine an address.", checkRouter)
	noGateway  = describe(yellow, "NO INTERNET", "The site is running, but the router does not answer.", checkRouter)
	noInternet = describe(yellow, "NO INTERNET", "The site is running, but it cannot reach the internet.",
		"If it should be online, check the router's internet connection.")
	noRelay = describe(yellow, "NO REMOTE ACCESS", "The site is running, but support cannot reach it.", callSupport)
)

var absences = map[Absence]diagnosis{
	AgentSilent: describe(red, "AGENT DOWN", "The software that manages this machine does not respond.", callSupport),
	AgentFailed: describe(red, "AGENT DOWN", "The software that manages this machine has stopped with an error.", callSupport),
	DataMissing: describe(red, "RESCUE MODE", "This machine cannot use the data on its disk.", callSupport),
	DiskLocked:  describe(red, "DISK LOCKED", "This machine cannot unlock its encrypted disk.", callSupport),
	InRecovery:  describe(red, "RESCUE MODE", "This machine runs its recovery system, without the application.", callSupport),
}

var checkProblems = map[api.CheckName]string{
	api.CheckNodes:       "A machine does not work correctly.",
	api.CheckDisks:       "A disk is nearly full, or does not work.",
	api.CheckHardware:    "A machine has a problem with its disk, memory or power supply.",
	api.CheckLedger:      "The machines cannot agree on the state of the site.",
	api.CheckKubernetes:  "The system that runs the application is not ready.",
	api.CheckAddons:      "A service that the application needs is not running.",
	api.CheckPodNetwork:  "The parts of the application cannot reach each other.",
	api.CheckApplication: "The application does not work correctly.",
	api.CheckVIP:         "Other devices cannot reach the application.",
	api.CheckBackup:      "The backup is overdue.",
	api.CheckRevision:    "An update could not be installed.",
	api.CheckRedundancy:  "The site may stop if one more machine fails.",
	api.CheckCustom:      "One of the site's own checks fails.",
}

// diagnose puts the LAN before the site's faults, which it usually causes, and the uplink after them, because a site works
// without one.
func (s State) diagnose() diagnosis {
	switch {
	case s.Agent == nil && s.Absence == AgentSilent && s.IsBooting:
		return starting
	case s.Agent == nil:
		return absences[s.Absence]
	}
	return cmp.Or(s.lanProblem(), s.siteProblem(), s.uplinkProblem(), healthy)
}

func (s State) lanProblem() diagnosis {
	switch {
	case len(s.Network.Links) == 0 && s.IsBooting:
		return starting
	case len(s.Network.Links) == 0:
		return noNIC
	case !s.Network.hasCarrier(), s.Agent.Conditions.Has(condition.LinkDown):
		return noCable
	case !s.Network.Address.IsValid():
		return noAddress
	}
	return diagnosis{}
}

func (s State) siteProblem() (d diagnosis) {
	switch verdict := s.Agent.Health.Verdict(); {
	case s.Agent.Phase == api.PhasePending:
		return pending
	case verdict == api.SiteHealthy:
		return diagnosis{}
	case verdict == api.SiteUpdating:
		return updating
	}
	var worst api.Fault
	if faults := s.Agent.Faults(); len(faults) > 0 {
		worst = faults[0]
	}
	const degraded = "DEGRADED"
	isWaiting := worst.Severity == condition.Pending || (worst.Check == "" && worst.Severity != condition.Error)
	switch {
	case isWaiting && s.IsBooting:
		d = starting
	case s.Agent.Site == "":
		d = describe(red, "NOT IN A SITE", "This machine has not joined the other machines.", checkOthers)
	case worst.Type == condition.TypeNodeUnreachable, worst.Type == condition.TypeQuorumLost:
		d = describe(red, degraded, "Another machine is off or disconnected.", checkOthers)
	case s.Agent.Health.Check(worst.Check).State != api.CheckFailing, checkProblems[worst.Check] == "":
		d = describe(red, degraded, "This machine cannot confirm that the site works.", callSupport)
	default:
		d = describe(red, degraded, checkProblems[worst.Check], callSupport)
	}
	d.node = worst.Hostname
	d.code = worst.Title()
	return d
}

func (s State) uplinkProblem() diagnosis {
	// A site behind a proxy needs no DNS, so a relay that does not fail has the last word.
	mayBeOffline := s.Relay == api.RelayUnreachable || (s.Relay == api.RelayNone && s.Network.HasDefaultRoute)
	switch {
	case s.Network.Gateway == Fails:
		return noGateway
	case s.Network.DNS == Fails && mayBeOffline:
		return noInternet
	case s.Relay == api.RelayUnreachable:
		return noRelay
	}
	return diagnosis{}
}
