package api

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// causalRule says what a kind of fault explains. The rules only arrange messages, and never affect the verdict.
type causalRule struct {
	cause matcher
	// onNode selects the consequences on the node that has the fault, and inSite those anywhere.
	onNode, inSite anyOf
}

func (r causalRule) explainsOnNode(cause, effect *finding) bool {
	isSameNode := cause.Node != "" && cause.Node == effect.Node
	return isSameNode && r.cause.matches(cause) && r.onNode.matches(effect)
}

func (r causalRule) explainsInSite(cause, effect *finding) bool {
	return r.cause.matches(cause) && r.inSite.matches(effect)
}

// causalRules starts with the most fundamental faults.
var causalRules = []causalRule{
	{
		cause: codes{condition.NodeUnreachable, condition.NodeNotSeen, condition.FounderUnreachable},
		onNode: anyOf{stalledNode, types{
			condition.TypeNodeUnreachable, condition.TypeWorkloadFailover, condition.TypeRoleChangeBlocked,
			condition.TypeRoleChanging, condition.TypeNetworkDegraded,
		}},
		inSite: anyOf{lostQuorum, lostKubernetes, codes{
			condition.FailoverSuspended, condition.NodeOutOfService, condition.NoSuccessor, condition.BackupStale,
			condition.UnlockPeersUnreachable, condition.WaitingForOfflineNode, condition.WaitingForOfflineMaster,
		}},
	},
	{
		cause: codes{
			condition.DiskFull, condition.DiskUnresponsive, condition.DiskFailed, condition.FilesystemFailed,
			condition.FilesystemFailedAgain,
		},
		onNode: anyOf{stalledNode, codes{condition.DiskFilling, condition.DiskTooSlow, condition.KubeNodePressure}},
		inSite: anyOf{lostQuorum, lostKubernetes},
	},
	{cause: codes{condition.DiskFilling}, onNode: anyOf{codes{condition.KubeNodePressure}}},
	{cause: codes{condition.KubeNodePressure}, inSite: anyOf{lostService, causesOf{CheckAddons}}},
	{cause: codes{condition.NodeSilent}, onNode: stalledNode, inSite: anyOf{lostQuorum, lostKubernetes}},
	{
		cause:  anyOf{types{condition.TypeQuorumLost}, codes{condition.EtcdQuorumLost, condition.EtcdPairBroken}},
		inSite: anyOf{lostQuorum, lostKubernetes, types{condition.TypeKubernetesNotReady}},
	},
	{
		cause: codes{
			condition.DatastoreCorruptRejoining, condition.DatastoreCorruptRestorable, condition.DatastoreCorruptNoSnapshot,
		},
		onNode: stoppedK3s, inSite: lostKubernetes,
	},
	{
		cause: codes{
			condition.K3sCrashLooping, condition.K3sStartFailed, condition.K3sUnresponsive, condition.K3sExited,
			condition.K3sNotRunning, condition.K3sStarting,
		},
		onNode: stoppedK3s, inSite: lostKubernetes,
	},
	{cause: causesOf{CheckKubernetes}, onNode: stoppedK3s, inSite: lostKubernetes},
	{cause: causesOf{CheckAddons}, inSite: lostService},
	{cause: causesOf{CheckPodNetwork}, inSite: lostService},
	{cause: codes{condition.ServiceUnreachable}, inSite: anyOf{codes{condition.ServiceFailing}}},
	{cause: causesOf{CheckApplication}, inSite: anyOf{failedRequests, codes{condition.ServiceUnreachable}}},
	{
		cause: anyOf{types{condition.TypeSiteForming, condition.TypeNodeStarting}, codes{
			condition.ImageOnTrial, condition.ConfigOnTrial, condition.ApplicationOnTrial, condition.ApplicationSoaking,
			condition.ApplicationRollingBack, condition.ApplicationRepairing, condition.ChartApplying,
		}},
		inSite: anyOf{codes{condition.CheckNotRun}},
	},
	{
		cause: codes{condition.MasterSlotsRequireNodes, condition.MasterSlotsOpen},
		inSite: anyOf{codes{
			condition.ControlPlaneDegraded, condition.MasterSlotUnfilled, condition.PromotionDisabled,
			condition.PromotionRequiresSettings, condition.PromotionRequiresUpgrade,
		}},
	},
	{cause: codes{condition.CheckNotRun}, inSite: anyOf{codes{condition.CheckNotRun}}},
}

// Consequences on one node.
var (
	stoppedK3s = anyOf{causesOf{CheckKubernetes}, types{
		condition.TypeKubernetesNotReady, condition.TypePodsNotStarting, condition.TypePodNetworkUnavailable,
	}}
	stalledNode = anyOf{stoppedK3s, codes{condition.CheckNotRun}, types{
		condition.TypeAgentDegraded, condition.TypeLedgerUnavailable, condition.TypeControlPlaneDegraded,
	}}
)

// Consequences for the site.
var (
	failedRequests = codes{condition.VIPNotAnswering, condition.ServiceFailing}
	lostService    = anyOf{causesOf{CheckPodNetwork, CheckApplication, CheckCustom}, failedRequests}

	lostKubernetes = anyOf{lostService, causesOf{CheckAddons}, codes{
		condition.CheckNotRun, condition.KubernetesWriteFailed, condition.APIServerUnreachable,
		condition.APIServerNotReady, condition.ControlPlaneDegraded, condition.EtcdQuorumLost,
	}}
	lostQuorum = anyOf{types{condition.TypeQuorumLost, condition.TypeLedgerUnavailable}, codes{
		condition.CheckTimedOut, condition.EtcdPairBroken, condition.DatastoreUnreachable, condition.VIPWithoutMajority,
		condition.MasterSlotsOpen, condition.MasterSlotsRequireNodes, condition.MasterSlotUnfilled,
	}}
)

// diagnosticRemedies only say where to look for a cause, which is of no use once it is known.
var diagnosticRemedies = codes{
	condition.ServiceUnreachable, condition.VIPNotAnswering, condition.AddonUnhealthy, condition.ApplicationUnhealthy,
	condition.ServiceFailing, condition.NodeSilent,
}

type (
	matcher interface{ matches(*finding) bool }

	codes    []condition.Code
	types    []condition.Type
	causesOf []CheckName // except for the lack of a result
	anyOf    []matcher
)

func (m codes) matches(f *finding) bool { return slices.Contains(m, f.Code) }

func (m types) matches(f *finding) bool { return slices.Contains(m, f.Type) }

func (m causesOf) matches(f *finding) bool {
	return slices.Contains(m, f.check) && f.Code != condition.CheckNotRun
}

func (m anyOf) matches(f *finding) bool {
	return slices.ContainsFunc(m, func(one matcher) bool { return one.matches(f) })
}
