// Tests the key of the certificate authority (CA) that pgraft generates. Each node derives it from the cluster secret
// at every start, until `confirmCa()` has fixed it.

import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { loadSettingTexts } from "../../platform/config/setting_texts.ts";
import { deriveCaKey } from "./certificates.ts";
import { generateClusterSecret } from "./secret.ts";
import { generateNextSecret } from "./secret_rotation.ts";
import { confirmCa } from "./auto_tls.ts";
import { ensureNodeCertificate } from "./node_certificate.ts";

const SHARED_SECRET = generateClusterSecret();
const SHARED_CA_KEY = deriveCaKey(SHARED_SECRET);

/** A node's data directory, which is removed on disposal. */
interface NodeDirectory extends AsyncDisposable {
  /** Prepares the certificates as a start does, with this secret in the node's secret_file, or without that file. */
  start(options?: { secret: string }): Promise<NodeConfig>;
  readCaKey(): Promise<string>;
}

async function createNodeDirectory(): Promise<NodeDirectory> {
  const directory = await Deno.makeTempDir();
  const secretFile = join(directory, "given");
  return {
    async start(options): Promise<NodeConfig> {
      if (options) await Deno.writeTextFile(secretFile, options.secret, { mode: 0o600 });
      const loaded = await loadSettingTexts({
        "node.id": "1",
        "node.data_dir": directory,
        "cluster.members": "1@10.0.0.1:7400",
        "cluster.secret_file": options ? secretFile : "",
      });
      assert(loaded.ok);
      await ensureNodeCertificate(loaded.config);
      return loaded.config;
    },
    readCaKey: () => Deno.readTextFile(join(directory, "tls", "ca.key")),
    [Symbol.asyncDispose]: () => Deno.remove(directory, { recursive: true }),
  };
}

Deno.test("a CA key that was confirmed without a secret_file still follows the secret", async () => {
  await using node = await createNodeDirectory();
  // A node that has generated its own secret may be given another when the cluster grows, so this fixes nothing.
  await confirmCa(await node.start());

  await node.start({ secret: generateClusterSecret() });
  assertNotEquals(await node.readCaKey(), SHARED_CA_KEY);

  await node.start({ secret: SHARED_SECRET });
  assertEquals(await node.readCaKey(), SHARED_CA_KEY);
});

Deno.test("a CA key that was confirmed with a secret_file stays when the secret changes", async () => {
  await using node = await createNodeDirectory();
  await confirmCa(await node.start({ secret: SHARED_SECRET }));

  await node.start({ secret: generateClusterSecret() });

  assertEquals(await node.readCaKey(), SHARED_CA_KEY);
});

Deno.test("a rotated secret yields the confirmed CA key", async () => {
  await using node = await createNodeDirectory();
  await confirmCa(await node.start({ secret: SHARED_SECRET }));
  const config = await node.start({ secret: generateClusterSecret() });

  const rotated = await generateNextSecret(config, SHARED_SECRET);

  // The new secret embeds the CA's key, so that a node that joins with it derives the same CA as the members.
  assertEquals(deriveCaKey(rotated), SHARED_CA_KEY);
});
