/** Log lines of the agent. */
export const AGENT = {
  cloned: /code=clone_completed/,
  clonedFrom: (sourceId: number): RegExp => new RegExp(`node ?${sourceId} code=clone_completed`),
  clonedFromNode: /node ?\d+ code=clone_completed/,
  cloning: /code=clone_started/,
  promoted: /code=promotion_completed/,
  replacedDataDeleted: /the replacement clone is streaming/,
  rewound: /code=rewind_completed/,
  synchronousStandbysSet: /code=synchronous_standbys_prepared/,
};
