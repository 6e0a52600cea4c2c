package lookup

import "time"

// RecordTerms names the account's record that holds its Terms. Frozen.
const RecordTerms = "terms"

// Terms are what the provider has agreed with an account's user. The JSON is frozen.
type Terms struct {
	// Undelete, if set, replaces the undelete time of the plan.
	Undelete *time.Duration `json:"undelete,omitempty"`
}

// ReadTerms returns the account's terms as this node knows them.
func (a *Account) ReadTerms() (Terms, error) {
	t, _, err := ReadAccountRecord[Terms](a, RecordTerms)
	return t, err
}

// FindUndeleteTime returns how long the account's deleted mail stays recoverable; 0 is off.
func (a *Account) FindUndeleteTime() (time.Duration, error) {
	t, err := a.ReadTerms()
	if err != nil || t.Undelete == nil {
		return 0, err
	}
	return *t.Undelete, nil
}
