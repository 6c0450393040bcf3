package founding

// callers are the nodes that call the roll. Several may do so at the same time, and each node follows one of them, so
// that they do not ask each other's founders away.
type callers struct {
	holdTicks int            // ticks for which a caller is followed
	ages      map[string]int // ticks since each began to call
}

// follow notes that a node calls the roll: for a time this one promises nothing to a higher ID. When the caller calls
// again soon after, nobody waits for it any more: it may see too few.
func (c *callers) follow(caller string) {
	if _, known := c.ages[caller]; !known && len(c.ages) < maxRollSize {
		c.ages[caller] = 0
	}
}

func (c *callers) tick() {
	for id := range c.ages {
		if c.ages[id]++; c.ages[id] >= (len(c.ages)+2)*c.holdTicks {
			delete(c.ages, id)
		}
	}
}

// precedingCaller returns whom this node follows before that other one, "" for nobody.
func (c *callers) precedingCaller(other string) string {
	if first := c.lowest(); first < other {
		return first
	}
	return ""
}

// lowest is whom this node follows, "" for nobody: of several the one with the lowest ID (history S44).
func (c *callers) lowest() (lowest string) {
	for id, age := range c.ages {
		if age < c.holdTicks && (lowest == "" || id < lowest) {
			lowest = id
		}
	}
	return lowest
}
