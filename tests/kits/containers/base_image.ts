import { join } from "node:path";
import { runTool, tryTool } from "../programs.ts";
import { podman } from "./engine.ts";

/** Debian's releases and their numbers. They have PostgreSQL 15 and 17. */
const RELEASES = { bookworm: 12, trixie: 13 };
export type DebianRelease = keyof typeof RELEASES;
/** The authorities that this machine trusts besides the usual ones, such as that of a package proxy. */
const LOCAL_AUTHORITIES = "/usr/local/share/ca-certificates";

/**
 * Makes a stand-in for `debian:13-slim` from Debian's packages. The engine keeps it, as it keeps a pulled image.
 *
 * @returns The image's name.
 */
export async function ensureBaseImage(release: DebianRelease = "trixie"): Promise<string> {
  const image = `localhost/pgraft-test-debian:${RELEASES[release]}`;
  const { code } = await tryTool(["podman", "image", "exists", image]);
  if (code === 0) return image;
  const directory = await Deno.makeTempDir({ prefix: "pgraft-base-" });
  try {
    const archive = join(directory, "debian.tar");
    await runTool([
      "mmdebstrap",
      "--variant=minbase",
      "--include=ca-certificates",
      "--dpkgopt=force-unsafe-io",
      ...["doc", "man", "locale/*"].map((name) => `--dpkgopt=path-exclude=/usr/share/${name}/*`),
      `--customize-hook=sync-in ${LOCAL_AUTHORITIES} ${LOCAL_AUTHORITIES}`,
      '--customize-hook=chroot "$1" update-ca-certificates',
      release,
      archive,
    ], { env: { TMPDIR: "/tmp" } }); // A directory in memory may be mounted with noexec.
    await podman(
      "import",
      "--change=ENV=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
      archive,
      image,
    );
    return image;
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}
