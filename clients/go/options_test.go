package clusterkit

import "testing"

func TestCredentialsOfTheEnvironmentAreOnlyUsedWithItsSeeds(t *testing.T) {
	t.Setenv("CK_URL", "a:1, b:2")
	t.Setenv("CK_TOKEN", "secret")
	t.Setenv("CK_CA", "")
	implicit, _ := newConfig(nil)
	addrs, scheme, _ := implicit.addresses()
	expect(t, "second seed", scheme+"://"+addrs[1], "https://b:2")
	expect(t, "token", implicit.token, "secret")
	explicit, _ := newConfig([]Option{WithSeeds("c:3")})
	expect(t, "token with explicit seeds", explicit.token, "")
}
