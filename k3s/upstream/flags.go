package upstream

// RestoreArgs returns the flags that make --cluster-reset restore a local snapshot file. They must follow the user's
// arguments: with etcd-s3 enabled, K3s takes the path for the name of an object in the bucket.
//
// Source: pkg/etcd/etcd.go (Reset). Read for: v1.36.
//
// Test: TestLongRestore_RevertsClusterToSnapshot.
func RestoreArgs(file string) []string {
	return []string{"--cluster-reset-restore-path=" + file, "--etcd-s3=false"}
}

// AdmissionPlugin is the plugin that K3s enables. The values of enable-admission-plugins in --kube-apiserver-arg add up,
// but replace K3s's own.
//
// Source: pkg/daemons/control/server.go (apiServer), pkg/util/args.go (GetArgs). Read for: v1.36.
//
// Test: TestLongTenant_CannotReachNode.
const AdmissionPlugin = "NodeRestriction"
