// Ranks guides and reference pages above internals and the changelog. The weights are Sphinx's defaults.
var Scorer = {
  score: ([page, , , , score]) => (/^(docs\/internals\/|CHANGELOG|CONTRIBUTING)/.test(page) ? score / 2 : score),
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: {},
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};
