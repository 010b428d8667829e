import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import { createScramVerifier } from "../instance/mod.ts";

const FILE = "replication.json";
const PASSWORD_BYTES = 24;

/** The password of this member's role, known only locally, and its verifier. */
export interface MemberPassword {
  readonly password: string;
  readonly verifier: string;
}

/** Generates a password. It takes effect once it is saved and registered. */
export function generateMemberPassword(): MemberPassword {
  const password = crypto.getRandomValues(new Uint8Array(PASSWORD_BYTES))
    .toHex();
  return { password, verifier: createScramVerifier(password) };
}

/** Reads this member's password, generating it on first use. */
export async function loadMemberPassword(
  directory: string,
): Promise<MemberPassword> {
  const text = await readTextFileIfExists(join(directory, FILE));
  if (text !== null) return JSON.parse(text);
  const drawn = generateMemberPassword();
  await saveMemberPassword(directory, drawn);
  return drawn;
}

/** Keeps a password for the next start, too. */
export async function saveMemberPassword(
  directory: string,
  own: MemberPassword,
): Promise<void> {
  await writePrivateFile(join(directory, FILE), `${JSON.stringify(own)}\n`);
}
