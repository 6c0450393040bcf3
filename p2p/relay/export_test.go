package relay

import "time"

const MaxCallsPerCaller = maxCallsPerCaller

// SetBackoff must be called before Register.
func (l *Listener) SetBackoff(d time.Duration) { l.backoff = d }

func (s *Server) SetMaxMachines(n int) { s.machineSlots.SetLimit(n, 0) }
