/** The state of the source tree that a release is made from. */
export interface ReleaseSource {
  readonly version: string;
  readonly changelog: string;
  /** The tags of the current commit. */
  readonly tags: readonly string[];
  readonly isClean: boolean;
  /** Whether the program imports a stand-in instead of its `@std` package. */
  readonly hasStandIns: boolean;
}

/** Returns the changelog's section for a version; empty if there is none. */
export function releaseNotes({ changelog, version }: ReleaseSource): string {
  const section = changelog.split(/^## /m).find((text) => text.startsWith(`[${version}]`));
  return section?.replace(/.*/, "").trim() ?? "";
}

/** Lists what must be done before this tree can be released. */
export function releaseObstacles(source: ReleaseSource): string[] {
  const { version, tags, isClean, hasStandIns } = source;
  return [
    ...releaseNotes(source) ? [] : [`Add the section [${version}] to CHANGELOG.md`],
    ...isClean ? [] : ["Commit all changes"],
    ...tags.includes(`v${version}`) ? [] : [`Tag the commit as v${version}`],
    ...hasStandIns ? ["Replace the stand-ins for @std: deno task jsr"] : [],
  ];
}
