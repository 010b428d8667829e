import { assert, assertEquals } from "@std/assert";
import { loadSettingTexts } from "../../platform/config/setting_texts.ts";
import { checkHost } from "./host_checks.ts";

Deno.test("checkHost() requires OpenSSL for router.tls = terminate, but not for passthrough", async () => {
  // Simulate a host without libssl.
  using stack = new DisposableStack();
  const { dlopen } = Deno;
  stack.defer(() => void (Deno.dlopen = dlopen));
  Deno.dlopen = (path, symbols) => dlopen(String(path).replace("libssl", "libmissing"), symbols);

  for (const tls of ["terminate", "passthrough"]) {
    const loaded = await loadSettingTexts({ "node.id": "1", "cluster.members": "1@10.0.0.1:7400", "router.tls": tls });
    assert(loaded.ok);

    const result = await checkHost(loaded, { withSecrets: false });
    const errors = JSON.stringify(result.ok || result.errors);
    assertEquals(errors.includes("install OpenSSL 3"), tls === "terminate");
  }
});
