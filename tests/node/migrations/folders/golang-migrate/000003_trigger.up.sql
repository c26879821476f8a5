CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END; UPDATE orders SET cents = cents + 1;
