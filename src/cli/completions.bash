_ratequeue() {
    # Bash splits words at ':', '@' and '=', which resource names may contain. Rejoin the pieces.
    local rest=${COMP_LINE:0:COMP_POINT} words=() piece trimmed i
    for ((i = 0; i <= COMP_CWORD; i++)); do
        trimmed=${rest#"${rest%%[![:space:]]*}"}
        piece=${COMP_WORDS[i]}
        if ((i == COMP_CWORD)); then piece=$trimmed; fi
        if ((i > 0)) && [[ $trimmed == "$rest" ]]; then
            words[${#words[@]} - 1]+=$piece
        else
            words+=("$piece")
        fi
        rest=${trimmed:${#piece}}
    done

    local last=$((${#words[@]} - 1))
    local typed=${words[last]} replaced=${2//[\\\'\"]/}
    words[last]=${typed//[\\\'\"]/}
    # Bash replaces only $2, the part of the word after the last separator or opening quote.
    local kept=${words[last]%"$replaced"} candidate
    COMPREPLY=()
    while IFS= read -r candidate || [[ $candidate ]]; do
        candidate=${candidate#"$kept"}
        if [[ $typed != [\'\"]* && $typed != \~/* ]]; then printf -v candidate %q "$candidate"; fi
        COMPREPLY+=("$candidate")
    done < <(RATEQUEUE_COMPLETE=bash _CLAP_COMPLETE_INDEX=$last ratequeue -- "${words[@]}")

    if [[ ${COMPREPLY-} == *[=/:] ]]; then compopt -o nospace; fi
}
complete -o bashdefault -F _ratequeue ratequeue
