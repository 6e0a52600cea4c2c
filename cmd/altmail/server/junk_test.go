package server

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/smtp/junk"
)

func TestStatusOfTheSpamFilter(t *testing.T) {
	for i, c := range []struct {
		got  []condition.Condition
		want string // the code, or empty for no condition
	}{
		{listFilterNotes(config.Junk{}), "junk_filter_missing"},
		{listFilterNotes(config.Junk{Milters: []string{"unix:/m"}}), ""},
		{listFilterNotes(config.Junk{Rspamd: "unix:/w"}), "junk_training_off"},
		{listFilterNotes(config.Junk{Rspamd: "unix:/w", RspamdController: "unix:/c"}), ""},
		{describeClassifier(junk.TrainerStats{HasJudged: true}), ""},
		{describeClassifier(junk.TrainerStats{NeededJunk: 200, LacksStorage: true}), "junk_filter_cannot_learn"},
		{describeClassifier(junk.TrainerStats{NeededWanted: 1}), "junk_lessons_needed"},
		{describeClassifier(junk.TrainerStats{NeededJunk: 1, HasJudged: true}), "junk_lessons_lost"},
		{describeClassifier(junk.TrainerStats{NeededJunk: 200, HasJudged: true, IsRefilling: true}), "junk_lessons_needed"},
		{describeClassifier(junk.TrainerStats{NeededJunk: 1, Err: errors.New("it has a condition of its own")}), ""},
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
