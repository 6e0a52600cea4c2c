package lookup

import "time"

// UntaggedReturnPath returns the local part that versions without the domain's tag made.
func (a *Account) UntaggedReturnPath(now time.Time) string { return a.returnPath(day(now)) }
