package offload_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"altmail.se/altmail/mailstore/offload"
	"altmail.se/altmail/mailstore/offload/offloadtest"
)

// TestWrongSettingIsNamed uses the answers of Garage 2.2.0.
func TestWrongSettingIsNamed(t *testing.T) {
	store := offloadtest.NewStore(t)
	expect := func(address, want string) {
		_, err := offload.NewSettings(t.Context(), offload.Change{Address: address, Keys: offloadtest.Keys}, 0, time.Now())
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want %q: %v", want, err)
		}
	}
	expect(strings.Replace(store.Address, "s3+http:", "s3:", 1), "s3+http://")
	for _, x := range []struct {
		status     int
		code, want string
	}{
		{http.StatusForbidden, "AccessDenied", "check the keys"},
		{http.StatusBadRequest, "AuthorizationHeaderMalformed", "?region="},
		{http.StatusNotFound, "NoSuchBucket", "create the bucket"},
	} {
		store.SetFault(func(w http.ResponseWriter, _ *http.Request) bool {
			w.WriteHeader(x.status)
			_, err := fmt.Fprintf(w, "<Error><Code>%s</Code><Message>no</Message></Error>", x.code)
			return err == nil
		})
		expect(store.Address, x.want)
	}
}
