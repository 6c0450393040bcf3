// Package upstream records what Muster relies on in K3s: paths, output formats, names and behaviours. Package flags
// lists K3s's flags, package release its release files, and package skew its etcd versions.
//
// K3s is the authority on K3s. When an item here turns out to be wrong, Muster starts K3s anyway and reports what K3s
// logs. It refuses only where continuing would lose data; docs/explanation/k3s.md lists those cases.
//
// # Sources and versions
//
// Each item gives its source, as a path in github.com/k3s-io/k3s or a page of docs.k3s.io, and the version it was read
// for. The items were read, not run. No file was read at a release tag, and most of the newer ones were read in public
// forks, which can differ from K3s. The versions mean:
//
//   - v1.36: from a fork whose go.mod requires Kubernetes v1.36.6.
//   - about v1.34: the file uses code of 2025, such as pkg/signals (k3s#12919), but not yet pkg/util/errors.
//   - about v1.36: the file uses pkg/util/errors, as those of v1.36 do.
//   - about v1.37: the file has a flag that the release notes of v1.37.0 introduce.
//   - a year: estimated from the file's imports.
//   - undated: nothing dates the file or page.
//
// # Tests
//
// Each item names, after "Test:", the conformance checks (e2e/site/k3s_test.go) and scenarios that exercise it.
// `make e2e-k3s` runs them on a real K3s, and a test of e2e/realk3s fails if an item names none that it runs.
//
// # Behaviours
//
// Read for v1.36, in pkg/etcd/etcd.go:
//
//   - K3s tolerates an etcd member that has no Node and no client URLs, such as Muster's third member (manageLearners,
//     ClientURLs). A server can join beside it, unless that member's name up to its last hyphen is the server's node
//     name (join).
//     Test: TestLongTwoMasters_ScaleToThreeAndBack, TestLongTwoMasters_SurviveLossOfEither.
//   - The etcd leader tries to promote each learner every 15 seconds, and removes one that has stalled for 5 minutes.
//     Test: TestLongMasters_ScaleFromOneToThreeAndBack.
//   - K3s defragments etcd and clears a NOSPACE alarm only at its start (Test). Muster does both while K3s runs.
//     Test: StartDefragmentsEtcd, EtcdServesClientsOnLoopback.
//   - --cluster-reset-restore-path takes a file in the format of `etcdctl snapshot save`, under any name that does not
//     end in ".zip". It needs the server token and nothing else on disk (Restore, Reset).
//     Test: TestLongRestore_RevertsClusterToSnapshot, TestLongBackup_RestoresThreeMastersOnNewMachines.
//
// Read for about v1.34:
//
//   - --cluster-reset refuses to run with --server, and implies --cluster-init (pkg/cli/server/server.go).
//     Test: ClusterResetReportsSuccessAndExits, TestLongRestore_RevertsClusterToSnapshot.
//   - Deleting a server's Node removes the etcd member whose name and address match the Node's annotations
//     (pkg/etcd/member_controller.go). A newer member on the same machine has another name and stays.
//     Test: TestLongReplacement_LostMasterReturnsAsWorker.
//   - K3s exits with code 0 after most failures that follow its start, so its unit needs Restart=always
//     (pkg/cli/cmds/root.go, pkg/signals).
//     Test: FailedComponentLogsAShutdownRequest.
//   - A start renews a server's certificates that expire within 120 days, formerly 90, and all of an agent's
//     (pkg/daemons/control/deps/deps.go, pkg/agent/config/config.go). Nothing renews them while K3s runs.
//     Test: CertificatesLastAYearAndSurviveARestart, StartRenewsAnExpiringCertificate.
//
// Undated:
//
//   - Each --node-label is one label. K3s does not split it at commas, and retries an invalid one without end
//     (pkg/agent/run.go, updateMutableLabels).
//     Test: DropInsAndFlagsAppendToAList.
//   - Each start sets the --node-label labels and removes none (updateMutableLabels). --node-taint applies only when
//     the kubelet registers the Node (docs.k3s.io/advanced#node-labels-and-taints).
//     Test: NodeLabelsAreUpdatedButNeverRemoved, TestLongNodeMetadata_FollowsConfigurationAndPolicy.
//   - K3s's controllers write with the field manager "NAME@NODE" (pkg/util/client.go).
//     Test: FieldManagerNamesTheNode.
//   - `k3s token rotate`, and `k3s certificate rotate-ca` with another root, invalidate the tokens that Muster keeps
//     (docs.k3s.io/cli/token).
//     Test: TokenRotateReplacesTheServerToken.
//   - K3s deletes the objects that were removed from a manifest, but not those of a deleted file
//     (pkg/deploy/controller.go).
//     Test: ChangedManifestIsUpdatedAndPruned.
//   - K3s has no flags other than those in package flags (docs.k3s.io/cli).
//     Test: MusterKnowsEveryFlag.
package upstream
