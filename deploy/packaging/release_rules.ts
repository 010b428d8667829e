/** The state of the source tree that a release is made from. */
export interface ReleaseSource {
  readonly version: string;
  readonly changelog: string;
  /** The tags of the current commit. */
  readonly tags: readonly string[];
  readonly isClean: boolean;
  /** Whether the program imports a stand-in instead of its `@std` package. */
  readonly hasStandIns: boolean;
  /** Whether the record shows that every job of the gate has passed on this code. */
  readonly hasPassedGate: boolean;
  /** The same for the soak. */
  readonly hasPassedSoak: boolean;
}

/** Returns the changelog's section for a version; empty if there is none. */
export function releaseNotes({ changelog, version }: ReleaseSource): string {
  const section = changelog.split(/^## /m).find((text) => text.startsWith(`[${version}]`));
  return section?.replace(/.*/, "").trim() ?? "";
}

/** Lists what must be done before this tree can be released. */
export function releaseBlockers(source: ReleaseSource): string[] {
  const { version, tags } = source;
  const blockers: string[] = [];
  if (releaseNotes(source) === "") blockers.push(`Add the section [${version}] to CHANGELOG.md`);
  if (!source.hasPassedGate) blockers.push("Pass every job of the gate: deno task gate");
  const isPatchRelease = !/^\d+\.\d+\.0(?!\d)/.test(version);
  if (!isPatchRelease && !source.hasPassedSoak) blockers.push("Pass every job of the soak: deno task soak");
  if (!source.isClean) blockers.push("Commit all changes");
  if (!tags.includes(`v${version}`)) blockers.push(`Tag the commit as v${version}`);
  if (source.hasStandIns) blockers.push("Replace the stand-ins for @std: deno task jsr");
  return blockers;
}
