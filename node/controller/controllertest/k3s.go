package controllertest

import "github.com/muster-edge/muster/k3s"

// K3s is a K3s whose state the test sets.
type K3s k3s.State

// State returns the state that was set.
func (k *K3s) State() k3s.State { return k3s.State(*k) }
