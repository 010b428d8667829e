import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { makeAuthority } from "../../tests/kits/certificates/mod.ts";

const UNPARSABLE = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

/** Connects to a server of its own. The store belongs to the process, so each case needs a new one. */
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

/** Returns whether the default CAs verify a server, or the error if not even an unverified handshake works. */
function connectWith(envFor: (caFile: string) => Record<string, string>): Promise<string> {
  return withTempDirectory(async (directory) => {
    const authority = await makeAuthority(directory);
    const { cert, key } = await authority.issue("server");
    const caFile = join(directory, "cas.pem");
    await Deno.writeTextFile(caFile, UNPARSABLE + await Deno.readTextFile(authority.ca));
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

const SOURCES = {
  "the system's store": (file: string) => ({ DENO_TLS_CA_STORE: "system", SSL_CERT_FILE: file }),
  DENO_CERT: (file: string) => ({ DENO_CERT: file }),
  NODE_EXTRA_CA_CERTS: (file: string) => ({ NODE_EXTRA_CA_CERTS: file }),
};

for (const [source, envFor] of Object.entries(SOURCES)) {
  Deno.test(`an unparsable certificate in ${source} does not affect the other CAs`, async () => {
    assertEquals(await connectWith(envFor), "trusted");
  });
}

Deno.test("a DENO_CERT file that is missing adds no CA, and does not fail a client", async () => {
  assertEquals(await connectWith((file) => ({ DENO_CERT: `${file}.missing` })), "untrusted");
});

Deno.test("an unverified handshake works with --use-openssl-ca in NODE_OPTIONS", async () => {
  assertEquals(await connectWith(() => ({ NODE_OPTIONS: "--use-openssl-ca" })), "untrusted");
});
