package keyring

import (
	"encoding/hex"
	"errors"
	"testing"
)

// Stored app passwords depend on these bytes.
func TestAppKey(t *testing.T) {
	const (
		public  = "45b2aa3e591caf14326cd951ab22076ac26f68e7a6e37a40f35bb49249a1e913"
		lock    = "bafdd22c71e890fd1aa335a6cf2825d4fabbddcd63611555555973c7441adb76"
		wrapped = "36b25f82f1584a11a4b94aebe7b6c06b4643f544d1736c2038cbe531e255aa502913170a4c0ea817e1216177f528ae8b7cad8c75e2241120fba08ec68985e2330c308d75404bfda4c1f80517135353be"
	)
	app, err1 := DeriveAppKey([]byte("secret"))
	other, err2 := DeriveAppKey([]byte("secrets"))
	stored, err3 := hex.DecodeString(wrapped)
	if err := errors.Join(err1, err2, err3); err != nil || hex.EncodeToString(app.Public()) != public {
		t.Fatalf("%x, %v", app.Public(), err)
	}
	k, err := app.OpenLockKey(7, stored)
	if err != nil || hex.EncodeToString(k.private.Bytes()) != lock {
		t.Fatal(err)
	}
	_, byOther := other.OpenLockKey(7, stored)
	_, ofOther := app.OpenLockKey(8, stored)
	if !errors.Is(byOther, ErrWrongKey) || !errors.Is(ofOther, ErrWrongKey) {
		t.Error(byOther, ofOther)
	}
}
