// The connection router needs OpenSSL only if it terminates TLS itself, instead of passing it through to PostgreSQL.

import { assert, assertNotMatch, assertStringIncludes } from "@std/assert";
import { loadSettingTexts } from "../../platform/config/setting_texts.ts";
import { checkHost } from "./host_checks.ts";

/** Makes libssl fail to load, until it is disposed. */
function hideOpenSsl(): Disposable {
  const { dlopen } = Deno;
  Deno.dlopen = (path, symbols) => dlopen(String(path).replace("libssl", "libmissing"), symbols);
  return { [Symbol.dispose]: () => void (Deno.dlopen = dlopen) };
}

/** Checks this host for a node with the given router.tls, and returns all errors as one text. */
async function hostErrorsFor(tls: "terminate" | "passthrough"): Promise<string> {
  const loaded = await loadSettingTexts({ "node.id": "1", "cluster.members": "1@10.0.0.1:7400", "router.tls": tls });
  assert(loaded.ok);
  const result = await checkHost(loaded, { withSecrets: false });
  return result.ok ? "" : JSON.stringify(result.errors);
}

Deno.test("checkHost() requires OpenSSL for router.tls = terminate", async () => {
  using _hidden = hideOpenSsl();

  const errors = await hostErrorsFor("terminate");

  assertStringIncludes(errors, "install OpenSSL 3");
});

Deno.test("checkHost() does not require OpenSSL for router.tls = passthrough", async () => {
  using _hidden = hideOpenSsl();

  const errors = await hostErrorsFor("passthrough");

  assertNotMatch(errors, /install OpenSSL 3/);
});
