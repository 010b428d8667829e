import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import { makeAuthority } from "../../../tests/kits/certificates/mod.ts";
import { ApiCredentials } from "./api_credentials.ts";

/** Creates a CA, and returns its certificate as PEM. */
async function makeCa(directory: string, name: string): Promise<string> {
  return await Deno.readTextFile((await makeAuthority(directory, name)).ca);
}

/** A standalone router's credentials, whose CA file contains `cas`. */
async function credentialsTrusting(directory: string, cas: string): Promise<ApiCredentials> {
  const [tokenFile, caFile] = [join(directory, "token"), join(directory, "ca.crt")];
  await Deno.writeTextFile(tokenFile, "a".repeat(32), { mode: 0o600 });
  await Deno.writeTextFile(caFile, cas);
  return await ApiCredentials.read(tokenFile, caFile);
}

Deno.test("a router stops trusting a CA that the cluster has rotated out, although its CA file has it", () =>
  withTempDirectory(async (directory) => {
    const [oldCa, newCa] = [await makeCa(directory, "old"), await makeCa(directory, "new")];
    const credentials = await credentialsTrusting(directory, oldCa);

    credentials.followClusterCa(oldCa + newCa);
    credentials.followClusterCa(newCa);
    await credentials.reload();

    assertEquals(credentials.caCerts, [newCa]);
  }));

Deno.test("a router keeps all CAs of a file that does not have the cluster's CA", () =>
  withTempDirectory(async (directory) => {
    const apiCas = await makeCa(directory, "first") + await makeCa(directory, "second");
    const credentials = await credentialsTrusting(directory, apiCas);

    credentials.followClusterCa(await makeCa(directory, "cluster"));

    assertEquals(credentials.caCerts, [apiCas]);
  }));
