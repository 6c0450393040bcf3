package condition

// Conditions of two sites with the same token.
var (
	SiteConflict = define(Definition{
		Code: "SiteConflict", Type: TypeSiteConflict, Severity: Error,
		Message: "Site {other} ({@nodes}) has the same token as this node's site {site}. New nodes join neither.",
		Remedy: Advise("A new site that is not in use merges automatically within a minute, unless its p2p.join is "+
			"approval. Otherwise run %s on a master of the site that you want to discard.",
			Anywhere.Run("muster site merge --into SITE")),
	})
	SiteConflictAfterRecovery = define(Definition{
		Code: "SiteConflictAfterRecovery", Type: TypeSiteConflict, Severity: Error,
		Message: "The site was recovered twice. This node has ledger generation {generation}, but generation " +
			"{other} also exists ({@nodes}).",
		Remedy: Advise("Reset the nodes of the generation that you want to discard."),
	})
	SiteConflictBlocksJoin = define(Definition{
		Code: "SiteConflictBlocksJoin", Type: TypeSiteConflict, Severity: Error,
		Message: "The node cannot choose a site to join, because {count} sites have its token: {sites}.",
		Remedy:  Advise("Merge or reset all but one."),
	})
	MergeLacksSigners = define(Definition{
		Code: "MergeLacksSigners", Type: TypeSiteMerging, Severity: Warning,
		Message: "More than half of the masters must sign the merge, and {online} of {total} are online.",
		Remedy:  Advise("Power {@master} on, or run %s.", OnSite.Run("muster node remove {@master}")),
	})
	MergeAwaitsSignatures = define(Definition{
		Code: "MergeAwaitsSignatures", Type: TypeSiteMerging, Severity: Pending,
		Message: "This site has been merged. Waiting for a majority of its masters to sign the merge record.",
	})
	MergeUnverified = define(Definition{
		Code: "MergeUnverified", Type: TypeMembershipLost, Severity: Error,
		Message: "Site {site} reports that this site was merged into it. This node cannot verify that, because too " +
			"few masters that it knows have signed the merge record.",
		Remedy: Advise("Copy the volumes that you need. Then run %s, which erases them, to rejoin as a new node.",
			OnNode.Run("muster os reset")),
	})
	MergeTargetUnreachable = define(Definition{
		Code: "MergeTargetUnreachable", Type: TypeSiteMerging, Severity: Pending,
		Message: "This site has been merged. The node will join site {site} as soon as it discovers one of its nodes.",
		Remedy: Advise("Connect it to that site. To start over as a new node instead, run %s, which erases its data.",
			OnNode.Run("muster os reset")),
	})
)
