package control

import (
	"os"
	"strconv"
)

// commandVariable holds the daemon's command for a program whose arguments are its own. The command's arguments are in
// LBD_COMMAND_1 and so on, so that they need no quoting.
const commandVariable = "LBD_COMMAND"

func variableOfWord(i int) string {
	if i == 0 {
		return commandVariable
	}
	return commandVariable + "_" + strconv.Itoa(i)
}

// CommandEnv returns the environment variables that make a process run a command of the daemon.
func CommandEnv(words []string) (env []string) {
	for i, word := range words {
		env = append(env, variableOfWord(i)+"="+word)
	}
	return env
}

// TakeCommand returns the command in the environment, or nil. It removes the variables, so that no child inherits them.
func TakeCommand() (words []string) {
	for {
		name := variableOfWord(len(words))
		word, isSet := os.LookupEnv(name)
		if !isSet || word == "" && words == nil {
			return words
		}
		os.Unsetenv(name)
		words = append(words, word)
	}
}
