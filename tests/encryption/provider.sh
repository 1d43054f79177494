# A key provider `kms` that wants the parameters `alpha`. Its secret is to swap the case of letters.
PATH=/usr/bin:/bin
request=$(cat)
swapped() {
    printf %s "$request" | sed "s/.*\"$1\":\"\([^\"]*\)\".*/\1/" | base64 -d | tr a-zA-Z A-Za-z | base64 -w0
}
case $request in
*'"kms":["YWxwaGE="]'*) ;;
*) echo 'no such key' >&2 && exit 3 ;;
esac
case $request in
*'"op":"keywrap"'*) echo "{\"keywrapresults\":{\"annotation\":\"$(swapped optsdata)\"}}" ;;
*) echo "{\"keyunwrapresults\":{\"optsdata\":\"$(swapped annotation)\"}}" ;;
esac
