package main

const (
	scenarios = "./e2e/site"
	// demo is the name under which hack/demo is selected and reported.
	demo = "Demo"

	upgradeTest = "TestReleaseRollout_AirGappedK3sUpgradeKeepsClusterDNS"
	// olderRelease is the release that upgradeTest upgrades from when it runs on a real K3s. Its CoreDNS version
	// differs from that of later releases.
	olderRelease = "v1.36.1+k3s1"
)

// test is a top-level test, or the demo.
type test struct{ pkg, name string }

// plan is what `make e2e-k3s` runs, in order. It must have every test that package upstream names. A test belongs here
// only if it uses none of the fake's additions (e2e/k3slab/README.md), and no image that a node would have to pull.
var plan = []test{
	// The tiebreaker depends most on the internals of K3s, so it comes first.
	{scenarios, "TestLongTwoMasters_SurviveLossOfEither"},
	{scenarios, "TestLongTwoMasters_ScaleToThreeAndBack"},

	{scenarios, "TestK3sConformance_CommandLine"},
	{scenarios, "TestLongK3sConformance_Cluster"},
	{"", demo},

	// Add-ons, admission policies and applications.
	{scenarios, "TestLongAddons_ServeBundleOnNewSite"},
	{scenarios, "TestLongHardening_ConfinesLANAndPods"},
	{scenarios, "TestLongImage_BringsItsManifests"},
	{scenarios, "TestLongTenant_CannotReachNode"},
	{scenarios, "TestLongStolenWorker_CannotTakeOverCluster"},
	{scenarios, "TestLongSiteMerge_TellsK3sFromUsers"},
	{scenarios, "TestMediaBundle_StartsWithoutOperator"},

	// Nodes and networks.
	{scenarios, "TestSingleNode_FormsSiteWithMinimumOfOne"},
	{scenarios, "TestStandalone_RunsK3sWithoutToken"},
	{scenarios, "TestTwoNodes_BecomeMasterAndWorker"},
	{scenarios, "TestSite_KubernetesUsesLANWhenVPNUseIsOff"},
	{scenarios, "TestSite_FormsWithoutVPN"},
	{scenarios, "TestPods_ReachEachOtherThroughRelay"},
	{scenarios, "TestLongNodeMetadata_FollowsConfigurationAndPolicy"},
	{scenarios, "TestLongRevoke_InvalidatesK3sAgentToken"},
	{scenarios, "TestLongIncident_TheftCostsOneSite"},
	{scenarios, "TestClonedDisk_BecomesNewNode"},

	// Failures and the datastore.
	{scenarios, "TestWorkloadFailover_MovesPodsOffLostWorker"},
	{scenarios, "TestBlackout_SiteRecoversUnchanged"},
	{scenarios, "TestLongReplacement_LostMasterReturnsAsWorker"},
	{scenarios, "TestLongThreeMasters_DropToTwoAndBack"},
	{scenarios, "TestLongMasters_ScaleFromOneToThreeAndBack"},
	{scenarios, "TestLongEtcdMigration_SurvivesPowerCuts"},
	{scenarios, "TestLongRestore_WorkerRecoversOnlyMasterFromBackup"},
	{scenarios, "TestLongRestore_RevertsClusterToSnapshot"},
	{scenarios, "TestLongBackup_RestoresOneMasterOnNewMachines"},
	{scenarios, "TestLongBackup_RestoresThreeMastersOnNewMachines"},
	{scenarios, "TestLongImages_SurvivePowerCutAndDamage"},
	{scenarios, "TestLongDamage_KubernetesFiles"},

	// Downloads and upgrades.
	{scenarios, "TestLongK3sDownload_VerifiesChecksum"},
	{"./e2e/systemd", "TestLongJoin_DownloadsK3s"},
	{scenarios, upgradeTest},

	// The heaviest: four sites of six masters each.
	{scenarios, "TestReleaseSiteMerge_JoinedSwitchesBecomeOneSite"},
}
