import { join } from "node:path";
import { readIfThere, writePrivate } from "../../base/mod.ts";
import { verifierOf } from "../instance/mod.ts";

const FILE = "replication.json";
const PASSWORD_BYTES = 24;

/** The password of this member's role, known only locally, and its verifier. */
export interface OwnPassword {
  readonly password: string;
  readonly verifier: string;
}

/** Generates a password. It takes effect once it is saved and registered. */
export function drawPassword(): OwnPassword {
  const password = crypto.getRandomValues(new Uint8Array(PASSWORD_BYTES))
    .toHex();
  return { password, verifier: verifierOf(password) };
}

/** Reads this member's password, generating it on first use. */
export async function ownPassword(directory: string): Promise<OwnPassword> {
  const text = await readIfThere(join(directory, FILE));
  if (text !== null) return JSON.parse(text);
  const drawn = drawPassword();
  await keepPassword(directory, drawn);
  return drawn;
}

/** Keeps a password for the next start, too. */
export async function keepPassword(
  directory: string,
  own: OwnPassword,
): Promise<void> {
  await writePrivate(join(directory, FILE), `${JSON.stringify(own)}\n`);
}
