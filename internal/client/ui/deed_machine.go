package ui

import (
	"cmp"
	"context"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

func proposeRestart(_ context.Context, _ *Server, a asked) (proposal, error) {
	return proposal{
		What: "Restart " + a.Machine.Name(),
		Effects: []string{
			"it restarts when the site can spare it: one machine at a time, and a master only while all other masters are well",
			"its pods move to other machines first; what they keep in emptyDir is lost",
			"if another image lies armed beside the one that runs, it tries that",
		},
		Do: "Restart it in its turn", Cancel: "Take an earlier request back",
	}, nil
}

// restart asks the machine itself: nobody restarts another one.
func restart(ctx context.Context, s *Server, a asked) (string, error) {
	client, err := s.reach(ctx, a.Machine.ID)
	if err != nil {
		return "", err
	}
	defer client.Close()
	said, err := api.Ask(ctx, client, api.Reboot, api.RebootRequest{Cancel: a.takenBack()})
	name := a.Machine.Name()
	switch {
	case err != nil:
		return "", err
	case a.takenBack():
		return name + " is not to restart", nil
	case !said.Asked:
		return fmt.Sprintf("%s does not restart by the site: %s; `systemctl reboot` there does it", name, said.Reason), nil
	}
	return fmt.Sprintf("%s restarts in its turn: %s", name, cmp.Or(said.Reason, "it is next")), nil
}

// proposeChange shows the site's own plan for a change of members, or how far one has come.
func proposeChange(do roles.Request) func(context.Context, *Server, asked) (proposal, error) {
	return func(ctx context.Context, s *Server, a asked) (p proposal, err error) {
		plan, err := askMaster(ctx, s, a.seen, api.ChangeMember, api.ChangeRequest{Do: do, Node: a.Machine.ID})
		if err != nil {
			return p, err
		}
		p.What = map[roles.Request]string{
			roles.RequestReplace: "Give the place of " + plan.Hostname + " to another machine",
			roles.RequestRemove:  "Remove " + plan.Hostname + " from the site",
		}[do]
		p.Effects = plan.Effects
		switch plan.State {
		case api.ChangePlanned:
			p.Do = map[roles.Request]string{roles.RequestReplace: "Replace it", roles.RequestRemove: "Remove it"}[do]
		case api.ChangeRequested:
			p.Cancel = "Take the request back"
			fallthrough
		default:
			p.Effects = []string{cmp.Or(plan.Waiting, "this is "+plan.State)}
		}
		return p, nil
	}
}

func change(do roles.Request) func(context.Context, *Server, asked) (string, error) {
	return func(ctx context.Context, s *Server, a asked) (string, error) {
		said, err := askMaster(ctx, s, a.seen, api.ChangeMember, api.ChangeRequest{
			Do: do, Node: a.Machine.ID, Yes: true, Cancel: a.takenBack(),
		})
		if err != nil {
			return "", err
		}
		if said.State == api.ChangeCancelled {
			return "nothing is asked for " + said.Hostname + " any more", nil
		}
		return fmt.Sprintf("the site is to %s %s, and goes on by itself", do, said.Hostname), nil
	}
}
