package node

import (
	"context"

	"github.com/muster-edge/muster/node/controller/tiebreaker"
	"github.com/muster-edge/muster/vpn"
)

// The hidden commands of the processes beside the agent, which go on while it restarts.
const (
	VPNDeviceCommand   = vpn.DeviceCommand         // calls ServeVPNDevice
	ThirdMemberCommand = tiebreaker.SpeakerCommand // calls ServeThirdMember
)

// ServeVPNDevice makes this process a VPN device in user space ([vpn.ServeDevice]), of which
// nothing else of the program is needed.
func ServeVPNDevice(ctx context.Context, name string) error { return vpn.ServeDevice(ctx, name) }

// ServeThirdMember makes this process the one that speaks for the third member of etcd ([tiebreaker.ServeSpeaker]).
func ServeThirdMember(ctx context.Context, file string) error {
	return tiebreaker.ServeSpeaker(ctx, "", file)
}
