// Runs the suite in the folder argv[2] against the cache at argv[3], or only its test
// argv[4], and prints one JSON array: for each test its id, kind, verdict and message.

const [, , suite, base, only] = process.argv
const load = file => import(`${suite}/${file}`)
const { runTests, getResults } = await load('test-engine/client/runner.mjs')
const { determineTestResult, resultTypes } = await load('test-engine/lib/results.mjs')
const groups = (await load('tests/index.mjs')).default

const selected = groups.map(group => ({
  ...group,
  tests: group.tests.filter(test => !test.browser_only && (!only || test.id === only))
}))
if (only) selected.forEach(group => group.tests.forEach(test => { test.dump = true }))
await runTests(selected, false, base)

const results = getResults()
const verdictOf = Object.fromEntries(Object.entries(resultTypes).map(([name, type]) => [type[0], name]))
const report = selected.flatMap(group => group.tests).map(test => ({
  id: test.id,
  kind: test.kind ?? 'required',
  verdict: verdictOf[determineTestResult(groups, test.id, results, !only)[0]],
  message: results[test.id] === true ? '' : results[test.id].join(': ')
}))
console.log(JSON.stringify(report))
process.exit(0)
