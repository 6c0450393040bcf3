package node

import "github.com/muster-edge/muster/node/controller/restart"

func init() { rebootLocal = restart.RebootMachine }
