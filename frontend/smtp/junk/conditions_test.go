package junk

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/host/condition"
)

func TestStatusOfTheSpamFilter(t *testing.T) {
	for i, c := range []struct {
		got  []condition.Condition
		want string // the code, or empty for no condition
	}{
		{ListSetupNotes("", "", nil), "junk_filter_missing"},
		{ListSetupNotes("", "", []string{"unix:/m"}), ""},
		{ListSetupNotes("unix:/w", "", nil), "junk_training_off"},
		{ListSetupNotes("unix:/w", "unix:/c", nil), ""},
		{describeClassifier(TrainerStats{HasJudged: true}), ""},
		{describeClassifier(TrainerStats{NeededJunk: 200, LacksStorage: true}), "junk_filter_cannot_learn"},
		{describeClassifier(TrainerStats{NeededWanted: 1}), "junk_lessons_needed"},
		{describeClassifier(TrainerStats{NeededJunk: 1, HasJudged: true}), "junk_lessons_lost"},
		{describeClassifier(TrainerStats{NeededJunk: 200, HasJudged: true, IsRefilling: true}), "junk_lessons_needed"},
		{describeClassifier(TrainerStats{NeededJunk: 1, Err: errors.New("it has a condition of its own")}), ""},
	} {
		var codes []string
		for _, found := range c.got {
			codes = append(codes, fmt.Sprint(found.Code))
		}
		if got := strings.Join(codes, " "); got != c.want {
			t.Errorf("case %d gives %q, want %q", i, got, c.want)
		}
	}
}
