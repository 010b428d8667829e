import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { loadSettingTexts } from "../../platform/config/setting_texts.ts";
import { deriveCaKey } from "./certificates.ts";
import { generateClusterSecret } from "./secret.ts";
import { generateNextSecret } from "./secret_rotation.ts";
import { confirmCa } from "./auto_tls.ts";
import { ensureNodeCertificate } from "./node_certificate.ts";

Deno.test("the CA key follows the cluster secret until it is confirmed with a secret_file", async () => {
  await using cleanup = new AsyncDisposableStack();
  const directory = await Deno.makeTempDir();
  cleanup.defer(() => Deno.remove(directory, { recursive: true }));
  /** Starts a node with this secret in its secret_file, or without such a file. */
  const startNode = async (secret: string | null): Promise<NodeConfig> => {
    const file = join(directory, "given");
    await Deno.writeTextFile(file, secret ?? "", { mode: 0o600 });
    const loaded = await loadSettingTexts({
      "node.id": "1",
      "node.data_dir": directory,
      "cluster.members": "1@10.0.0.1:7400",
      "cluster.secret_file": secret === null ? "" : file,
    });
    assert(loaded.ok);
    await ensureNodeCertificate(loaded.config);
    return loaded.config;
  };
  const readCaKey = (): Promise<string> => Deno.readTextFile(join(directory, "tls", "ca.key"));
  const sharedSecret = generateClusterSecret();
  const sharedCaKey = deriveCaKey(sharedSecret);

  // Without a secret_file, confirming does not fix the key.
  await confirmCa(await startNode(null));
  await startNode(generateClusterSecret());
  assertNotEquals(await readCaKey(), sharedCaKey);

  // With a secret_file it does, so a later secret changes nothing.
  await confirmCa(await startNode(sharedSecret));
  const config = await startNode(generateClusterSecret());
  assertEquals(await readCaKey(), sharedCaKey);

  // A rotated secret leads to the same key.
  assertEquals(deriveCaKey(await generateNextSecret(config, sharedSecret)), sharedCaKey);
});
