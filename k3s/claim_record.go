package k3s

import (
	"fmt"
	"strings"
)

// ClaimRecordsPath is the collection of the ConfigMaps that keep vanished claims from being created again. Package
// bundle/manifest writes them, and giving a volume up deletes them.
const ClaimRecordsPath = "/api/v1/namespaces/kube-system/configmaps"

// ClaimRecordName returns the name of a claim's record.
func ClaimRecordName(namespace, claim string) string {
	return strings.TrimRight(fmt.Sprintf("%.253s", "muster-claim."+namespace+"."+claim), ".-")
}

// ClaimRecordPath returns the path of a claim's record.
func ClaimRecordPath(namespace, claim string) string {
	return ClaimRecordsPath + "/" + ClaimRecordName(namespace, claim)
}
