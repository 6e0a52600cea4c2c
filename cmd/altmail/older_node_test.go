package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
)

func TestCommandUnknownToNode(t *testing.T) {
	node := httptest.NewServer(http.NotFoundHandler())
	defer node.Close()
	_, err := adminpbconnect.NewAdminClient(node.Client(), node.URL).SetSettings(t.Context(), &adminpb.SetSettingsRequest{})
	if err == nil || !strings.Contains(formatError(err), "systemctl restart altmail") {
		t.Errorf("got %v", err)
	}
}
