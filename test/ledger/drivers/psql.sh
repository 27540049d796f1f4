# psql without ON_ERROR_STOP, in a process for each write. Its exit code is the outcome. The argument names the shape.

insert() { echo "insert into $1 (token) values ('$2');"; }

while read -r token; do
  first=$(insert debits "$token") second=$(insert credits "$token") dependent=$(insert credits "$token-dependent")
  options='' tag=''
  case $1 in
    careless) sql="begin; $first $second commit; $dependent" tag=COMMIT ;;
    careless-autocommit) sql="$first $dependent" tag='INSERT 0 1' ;;
    caught) sql="begin; $first $second $second commit;" options='--set ON_ERROR_ROLLBACK=on' ;;
    transaction) sql="$first $second" options=--single-transaction ;;
  esac
  output=$(echo "$sql" | psql --no-psqlrc $options --file -)
  code=$?
  if [ $code = 0 ]; then
    echo committed
  # A script that fails later has still confirmed its first write.
  elif [ -n "$tag" ] && echo "$output" | grep -qx "$tag"; then
    echo "committed, then exit code $code"
  else
    echo "exit code $code"
  fi
done
