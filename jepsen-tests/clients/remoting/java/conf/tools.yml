# Who mqadmin is: the administrator of src/users.rs.
accessKey: root
secretKey: the-root-of-all
