node: { data_dir: state, run_dir: /var/run/a-directory-with-a-very-long-name/and-another-one-with-a-very-long-name/and-one-more-just-to-be-sure }
log: { access: access.log }
