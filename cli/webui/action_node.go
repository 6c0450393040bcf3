package webui

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

func previewReboot(_ context.Context, _ *Server, a actionRequest) (preview, error) {
	return preview{
		Title: "Reboot " + a.Machine.Name(),
		Effects: []string{
			"the reboot is queued: nodes reboot one at a time, and a master only while all other masters are healthy",
			"the node is drained first, and data in emptyDir volumes is lost",
			"if an OS upgrade is pending, the node boots the new image",
		},
		ConfirmLabel: "Queue reboot", CancelLabel: "Cancel queued reboot",
	}, nil
}

// reboot sends the request to the machine itself, because no node can reboot another.
func reboot(ctx context.Context, s *Server, a actionRequest) (string, error) {
	client, err := s.nodeClient(ctx, a.Machine.ID)
	if err != nil {
		return "", err
	}
	defer client.Close()
	resp, err := api.Call(ctx, client, api.Reboot, api.RebootRequest{Cancel: a.isCancel()})
	name := a.Machine.Name()
	switch {
	case err != nil:
		return "", err
	case a.isCancel():
		return "The reboot of " + name + " is cancelled", nil
	case !resp.Requested:
		return fmt.Sprintf("%s Run `muster node reboot` on %s", resp.Conditions.Paragraph(), name), nil
	}
	return fmt.Sprintf("The reboot of %s is queued. %s", name, cmp.Or(resp.Conditions.Paragraph(), "It is next.")), nil
}

// previewMemberChange shows the site's plan for a membership change, or the progress of one that was already requested.
func previewMemberChange(do roles.Request) func(context.Context, *Server, actionRequest) (preview, error) {
	return func(ctx context.Context, s *Server, a actionRequest) (p preview, err error) {
		plan, err := callMaster(ctx, s, a.siteState, api.ChangeMember, api.ChangeRequest{Action: do, Node: a.Machine.ID})
		if err != nil {
			return p, err
		}
		p.Title = map[roles.Request]string{
			roles.RequestReplace: "Replace master " + plan.Hostname,
			roles.RequestRemove:  "Remove " + plan.Hostname + " from the site",
		}[do]
		p.Effects = plan.Effects
		switch plan.State {
		case api.ChangePlanned:
			p.Volumes = plan.Volumes
			p.ConfirmLabel = map[roles.Request]string{roles.RequestReplace: "Replace", roles.RequestRemove: "Remove"}[do]
		case api.ChangeRequested:
			p.CancelLabel = "Cancel request"
			fallthrough
		default:
			p.Effects = []string{cmp.Or(strings.Join(plan.Waiting.Strings(), " "), "the change is "+plan.State)}
		}
		return p, nil
	}
}

func changeMember(do roles.Request) func(context.Context, *Server, actionRequest) (string, error) {
	return func(ctx context.Context, s *Server, a actionRequest) (string, error) {
		resp, err := callMaster(ctx, s, a.siteState, api.ChangeMember, api.ChangeRequest{
			Action: do, Node: a.Machine.ID, Confirm: true, Cancel: a.isCancel(), LoseVolumes: a.Form["lose"],
		})
		if err != nil {
			return "", err
		}
		if resp.State == api.ChangeCancelled {
			return "cancelled the request for " + resp.Hostname, nil
		}
		return fmt.Sprintf("the request to %s %s was accepted, and continues in the background", do, resp.Hostname), nil
	}
}
