package roles

// PrefixVolumes is the key prefix of the LostVolumes records.
const PrefixVolumes = "volumes/"

// VolumesKey returns the key of a node's LostVolumes.
func VolumesKey(id NodeID) string { return PrefixVolumes + string(id) }

// LostVolumes lists the local volumes that an admin gave up with a node. It is committed with the request to remove the
// node, and lasts until the coordinator has deleted the claims or the removal is cancelled.
type LostVolumes struct {
	Claims []Claim `json:"claims"`
}

func checkLostVolumes(c change[LostVolumes]) error { return c.checkNodeID() }

// Claim identifies a PersistentVolumeClaim. The UID distinguishes it from its replacement, which has the same name.
type Claim struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	UID       string `json:"uid"`
}

// String returns NAMESPACE/NAME.
func (c Claim) String() string { return c.Namespace + "/" + c.Name }
