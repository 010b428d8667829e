// pgraft empties Deno's store of default CAs at startup, so that a client can trust only the CAs that it names.
// `defaultCas()` returns what the store would have held. The store belongs to the process, so each test starts one.

import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { makeAuthority } from "../../tests/kits/certificates/mod.ts";

const UNPARSABLE_CERTIFICATE = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

/** Starts an HTTPS server, and prints whether the default CAs verify it. Fails if an unverified handshake does. */
const SCRIPT = `
import { once } from "node:events";
import tls from "node:tls";
import { defaultCas, emptyDefaultCaStore, restoreNodeTlsDefaults } from "${import.meta.resolve("./trusted_cas.ts")}";

emptyDefaultCaStore();
const [cert, key] = Deno.args.map((path) => Deno.readTextFileSync(path));
const { port } = Deno.serve({ hostname: "127.0.0.1", port: 0, cert, key, onListen() {} }, () => new Response()).addr;

const client = Deno.createHttpClient({ caCerts: defaultCas() });
const isTrusted = await fetch("https://127.0.0.1:" + port, { client }).then(() => true, () => false);

restoreNodeTlsDefaults();
await once(tls.connect({ host: "127.0.0.1", port, rejectUnauthorized: false }), "secureConnect");
console.log(isTrusted ? "trusted" : "untrusted");
Deno.exit();
`;

/**
 * Runs `SCRIPT`, and returns "trusted", "untrusted" or its error output. `envFor` returns the script's environment. It
 * gets the path of a file that holds an unparsable certificate, followed by the server's CA.
 */
function connectWith(envFor: (caFile: string) => Record<string, string>): Promise<string> {
  return withTempDirectory(async (directory) => {
    const authority = await makeAuthority(directory);
    const { cert, key } = await authority.issue("server");
    const caFile = join(directory, "cas.pem");
    await Deno.writeTextFile(caFile, UNPARSABLE_CERTIFICATE + await Deno.readTextFile(authority.ca));
    const script = join(directory, "connect.js");
    await Deno.writeTextFile(script, SCRIPT);

    const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), {
      args: ["run", "--allow-all", "--no-config", script, cert, key],
      clearEnv: true,
      env: { DENO_DIR: join(directory, "cache"), ...envFor(caFile) },
    }).output();
    return new TextDecoder().decode(success ? stdout : stderr).trim();
  });
}

Deno.test("defaultCas() skips only the unparsable certificate in the system's store", async () => {
  const result = await connectWith((caFile) => ({ DENO_TLS_CA_STORE: "system", SSL_CERT_FILE: caFile }));

  assertEquals(result, "trusted");
});

Deno.test("defaultCas() skips only the unparsable certificate in DENO_CERT", async () => {
  const result = await connectWith((caFile) => ({ DENO_CERT: caFile }));

  assertEquals(result, "trusted");
});

Deno.test("defaultCas() skips only the unparsable certificate in NODE_EXTRA_CA_CERTS", async () => {
  const result = await connectWith((caFile) => ({ NODE_EXTRA_CA_CERTS: caFile }));

  assertEquals(result, "trusted");
});

Deno.test("defaultCas() ignores a DENO_CERT file that is missing", async () => {
  const result = await connectWith((caFile) => ({ DENO_CERT: `${caFile}.missing` }));

  assertEquals(result, "untrusted");
});

Deno.test("restoreNodeTlsDefaults() lets an unverified handshake work with --use-openssl-ca", async () => {
  // This option leaves node:tls without default CAs, and without any CA Deno fails even an unverified handshake.
  const result = await connectWith(() => ({ NODE_OPTIONS: "--use-openssl-ca" }));

  assertEquals(result, "untrusted");
});
